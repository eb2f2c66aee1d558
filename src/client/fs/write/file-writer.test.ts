import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { caller, ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { OpenFlag } from "../posix/vfs.ts";

test("a flush of the whole mount succeeds although a deleted file is closed during its upload", async () => {
  await using ends = new AsyncDisposableStack();
  const node = ends.adopt(await TestNode.start(), (started) => started.stop());
  const [{ fs }] = ends.adopt(await TestFilesystem.pair(node), async (mounts) => void (await Promise.all(mounts.map((one) => one.end()))));
  const { attr, opened } = await fs.create(caller(), ROOT, "doomed", 0o644, OpenFlag.O_RDWR);
  await fs.unlink(caller(), ROOT, "doomed");
  for (const offset of [0, MIB]) await fs.write(caller(), attr.ino, opened.handle, offset, randomBytes(MIB), false);
  const syncing = fs.syncAll();
  await new Promise(setImmediate);
  fs.release(attr.ino, opened.handle);
  await expect(syncing).resolves.toBeUndefined();
});
