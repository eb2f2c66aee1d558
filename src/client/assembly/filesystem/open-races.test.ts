/** An open that races with its own mount's deletion of the file either fails with ESTALE, which the kernel retries, or gets a usable descriptor. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { TestNode } from "#node/testing/node.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

/** A size beyond the regions that a mount keeps of a deleted file. */
const LARGE_BYTES = 2 ** 40;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

async function outcome(call) {
  try {
    await call();
    return "succeeded";
  } catch ({ code }) {
    return code;
  }
}

/** Runs `race` once, while an open waits for the kernel to drop its cache of a changed file. */
function duringInvalidation(mount, race) {
  const races = [];
  mount.fs.locate(ROOT).volume.attach({
    invalidateInode: async () => await races.pop()?.(),
    invalidateEntry: async () => {},
    invalidateRange: async () => {},
    forgetRequests: () => {},
    yieldTo: () => false,
  });
  // The race is added only now, because attaching invalidates too.
  races.push(race);
}

test.each([
  ["O_WRONLY", OpenFlag.O_WRONLY],
  ["O_RDWR", OpenFlag.O_RDWR],
  ["O_TRUNC", OpenFlag.O_RDONLY | OpenFlag.O_TRUNC],
])("[SHARE-4] a reader of a freed file does not let an open with %s succeed", async (_, flags) => {
  const [mount, other] = await TestFilesystem.pair(node);
  const ino = await mount.put(ROOT, "f", "old");
  await mount.put(ROOT, "new", "new");
  await mount.fs.rename(caller(), ROOT, "new", ROOT, "f", 0);
  const reader = await mount.fs.open(caller(), ino, OpenFlag.O_RDONLY);
  expect(await outcome(() => mount.fs.open(caller(), ino, flags))).toBe("ESTALE");
  expect(await mount.read(ino, reader.handle)).toBe("old");
  await Promise.all([mount.end(), other.end()]);
});

test.each([
  ["a change", (fs, ino) => fs.setattr(caller(), ino, { mode: 0o600 })],
  ["the pin of a repeated call", (fs, ino) => fs.locate(ino).volume.pin(fs.locate(ino).volume.namespace.peek(ino))],
  ["a lookup by file handle", (fs, ino) => fs.lookup(ino, ".")],
])("[SHARE-4] %s fails on a freed file, whose reader keeps its content", async (_, call) => {
  const [mount, other] = await TestFilesystem.pair(node);
  const ino = await mount.put(ROOT, "f", "old");
  await mount.fs.unlink(caller(), ROOT, "f");
  const reader = await mount.fs.open(caller(), ino, OpenFlag.O_RDONLY);
  expect(await outcome(() => call(mount.fs, ino))).toBe("ESTALE");
  expect(await mount.read(ino, reader.handle)).toBe("old");
  await Promise.all([mount.end(), other.end()]);
});

test("[SHARE-4] an open fails if its file is freed while it waits for the kernel", async () => {
  const [mount, other] = await TestFilesystem.pair(node);
  const ino = await mount.put(ROOT, "f", "old");
  await mount.fs.setattr(caller(), ino, { size: LARGE_BYTES });
  await mount.fs.wipe();
  duringInvalidation(mount, () => mount.fs.unlink(caller(), ROOT, "f"));
  expect(await outcome(() => mount.fs.open(caller(), ino, OpenFlag.O_WRONLY))).toBe("ESTALE");
  await Promise.all([mount.end(), other.end()]);
});

test("stat shows a descriptor's writes although the caches were wiped while its open waited for the kernel", async () => {
  const [mount, other] = await TestFilesystem.pair(node);
  const ino = await mount.put(ROOT, "f", "old");
  await other.fs.setattr(caller(), ino, { mode: 0o600 });
  duringInvalidation(mount, () => mount.fs.wipe());
  const { handle } = await mount.fs.open(caller(), ino, OpenFlag.O_RDWR);
  await mount.fs.write(caller(), ino, handle, 3, Buffer.from("er"), false);
  expect((await mount.fs.getattr(ino)).size).toBe(5);
  await Promise.all([mount.end(), other.end()]);
});

test("[SHARE-4] a late response does not revive a file that was freed after its request", async () => {
  const [mount, other] = await TestFilesystem.pair(node);
  const ino = await mount.put(ROOT, "f", "old");
  await mount.fs.setattr(caller(), ino, { size: LARGE_BYTES });
  const { namespace } = mount.fs.locate(ino).volume;
  const request = namespace.shard.inode.bind(namespace.shard);
  namespace.shard.inode = async (...args) => {
    namespace.shard.inode = request;
    const response = await request(...args);
    await mount.fs.unlink(caller(), ROOT, "f");
    return response;
  };
  expect(await outcome(() => namespace.fetch(ino))).toBe("ESTALE");
  expect(await outcome(() => mount.fs.open(caller(), ino, OpenFlag.O_WRONLY))).toBe("ESTALE");
  await Promise.all([mount.end(), other.end()]);
});
