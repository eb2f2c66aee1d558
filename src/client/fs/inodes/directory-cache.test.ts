import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { LocalMount } from "#test/support/mount/local-mount.ts";
import { DIRECTORY_ENTRIES_MAX } from "./directory.ts";

test("a lookup evicts the entries of other directories once all of them exceed the limit", async () => {
  await using running = new AsyncDisposableStack();
  const node = await TestNode.start();
  running.defer(() => node.stop());
  const mount = await LocalMount.start({ node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") });
  running.defer(() => mount.opened.close());
  const { namespace } = mount.volume;
  const created = await Promise.all(["a", "b"].map((name) => mount.fs.mkdir(mount.caller, ROOT_INO, name, 0o755)));
  await mount.fs.syncAll();
  const full = await Promise.all(created.map(({ ino }) => namespace.getDirectory(namespace.numberOf(ino))));
  for (const { directory, number, fileId } of full) {
    const entry = { number, fileId, type: 0, version: 1, cookie: 0 };
    for (let i = 0; i < DIRECTORY_ENTRIES_MAX; i++) directory.learn(String(i), entry, directory.changes);
    expect(directory.presentCount).toBe(DIRECTORY_ENTRIES_MAX);
  }

  const root = await namespace.getDirectory(ROOT_INO);
  // A stall can end the session, and that lookup then gets no lease.
  await until(async () => {
    await namespace.directories.lookupNow(root, "a");
    return root.directory.isLeased && root.directory.find("a") !== undefined;
  }, "a leased entry");
  expect(full.map(({ directory }) => directory.presentCount)).toEqual([0, 0]);
});
