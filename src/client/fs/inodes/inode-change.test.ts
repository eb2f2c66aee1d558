import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount } from "#test/support/mount/local-mount.ts";
import { changeInode } from "./inode-change.ts";

test("[ATTR-3] a change of a directory's attributes does not make its outdated counters current", async () => {
  const node = await TestNode.start();
  const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const [a, b] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
  try {
    await b.mkdir("d");
    const { namespace } = a.volume;
    const directory = await namespace.get(namespace.numberOf((await a.stat("d")).ino));
    await b.mkdir("d/sub");
    await changeInode(namespace, directory, () => ({ attributes: { ...directory.stored, uid: 7 } }));
    const { uid, nlink } = await a.fs.getattr(directory.ino);
    expect({ uid, nlink }).toEqual({ uid: 7, nlink: 3 });
  } finally {
    for (const mount of [a, b]) await mount.opened.close();
    await node.stop();
  }
});
