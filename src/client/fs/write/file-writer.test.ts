import { expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { caller, ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, outcomeOf } from "#test/support/mount/local-mount.ts";
import { FsError } from "../posix/errno.ts";
import { OpenFlag } from "../posix/vfs.ts";

const SLOW_BATCH_MS = 1_000;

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

test.each([
  ["inline", 100],
  ["in a chunk", MIB],
])("[TRUST-5] a running flush of a closed file stores no zeros for discarded appends that belong %s", async (_where, bytes) => {
  await using ends = new AsyncDisposableStack();
  const node = ends.adopt(await TestNode.start(), (started) => started.stop());
  const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const mount = ends.adopt(await LocalMount.start(tenant), ({ opened }) => opened.close());
  await mount.put("log", "synced");
  expect(await mount.fsync("log")).toBe("ok");
  const file = await mount.open("log");
  await mount.write(file, "x".repeat(bytes), "end");
  // The release begins a flush.
  mount.fs.release(file.ino, file.handle);
  mount.volume.tailLost(mount.volume.namespace.shard.durableSeq);
  expect(await mount.fsync("log")).toBe("ok");
  expect((await mount.stat("log")).size).toBe("synced".length);
  await mount.put("log", ", again", "end");
  expect(await mount.read("log")).toBe("synced, again");
  expect(await mount.fsync("log")).toBe("ok");
  expect(mount.opened.writer.buffer.dirtyCells).toBe(0);
});

test.each([
  ["its writes are discarded", "EIO"],
  ["it is refused", "EDQUOT"],
] as const)("[TRUST-5] an unmount sends the batches although a file's last flush fails because %s", async (_cause, errno) => {
  await using ends = new AsyncDisposableStack();
  const node = ends.adopt(await TestNode.start(), (started) => started.stop());
  const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const mount = await LocalMount.start(tenant);
  await mount.put("log", "synced");
  expect(await mount.fsync("log")).toBe("ok");
  const file = await mount.open("log");
  await mount.write(file, "lost", "end");
  // The release's flush fails, so the writes stay for the unmount.
  const flush = spyOn(mount.opened.writer, "flush").mockRejectedValueOnce(new FsError("EIO"));
  mount.fs.release(file.ino, file.handle);
  mount.onBatch = (_delta, send) => Bun.sleep(SLOW_BATCH_MS).then(send);
  await mount.put("other", "closed");
  if (errno === "EDQUOT") flush.mockRejectedValueOnce(new FsError(errno));
  const closing = outcomeOf(mount.opened.close());
  if (errno === "EIO") mount.volume.tailLost(mount.volume.namespace.shard.durableSeq);
  const outcome = await closing;
  const next = ends.adopt(await LocalMount.start(tenant), ({ opened }) => opened.close());
  expect(await next.list("")).toEqual(["log", "other"]);
  expect([await next.read("other"), await next.read("log"), outcome]).toEqual(["closed", "synced", errno]);
});
