/** A file that one mount deletes while another has it open: the node keeps it for exactly as long as it is open. A mount here is a Filesystem without a kernel. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { inodePrefix } from "#common/protocol/model/record-keys.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

/** Content that is too large to be stored inline, so reading it needs its chunks. */
const CONTENT = randomBytes(200_000).toString("latin1");

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

/** Two mounts of a new tenant, and the file "f", which the second has open. */
async function setUp(content = CONTENT) {
  const [deleter, opener] = await TestFilesystem.pair(node);
  const ino = await deleter.put(ROOT, "f", content);
  await opener.fs.lookup(ROOT, "f");
  const { handle } = await opener.fs.open(caller(), ino, OpenFlag.O_RDWR);
  const isStored = async (): Promise<boolean> => {
    const { shard } = (await node.node.tenant(deleter.tenant)).namespace("default");
    return (await shard.inode(ino, 0)).attr !== null;
  };
  const freed = (): Promise<unknown> => until(async () => !(await isStored()), "the file to be freed");
  return { deleter, opener, ino, handle, isStored, freed };
}

test("an ordinary open is not reported to the node, and a file that is closed everywhere is freed by its unlink", async () => {
  const { deleter, opener, ino, handle, freed } = await setUp();
  opener.fs.release(ino, handle);
  await deleter.fs.unlink(caller(), ROOT, "f");
  await freed();
  expect(opener.requests.filter((op) => op === "fileHold" || op === "fileRelease")).toEqual([]);
  await Promise.all([deleter.end(), opener.end()]);
});

test("[SHARE-4] a deleted file outlives the deleter's session and a node restart, and is freed by its last close", async () => {
  const { deleter, opener, ino, handle, freed } = await setUp();
  await deleter.fs.unlink(caller(), ROOT, "f");
  await deleter.end();
  await node.restart();
  await opener.fs.write(caller(), ino, handle, CONTENT.length, Buffer.from("more"), false);
  await opener.fs.fsync(caller(), ino, handle);
  expect(await opener.read(ino, handle)).toBe(`${CONTENT}more`);
  expect((await opener.fs.getattr(ino)).nlink).toBe(0);
  opener.fs.release(ino, handle);
  await freed();
  await opener.end();
});

test.each(["closes it", "unmounts"])("a deleted file that is open on both mounts stays when the deleter %s", async (ending) => {
  const { deleter, opener, ino, handle, freed } = await setUp();
  const own = await deleter.fs.open(caller(), ino, OpenFlag.O_RDONLY);
  await deleter.fs.unlink(caller(), ROOT, "f");
  if (ending === "closes it") deleter.fs.release(ino, own.handle);
  await deleter.end();
  expect(await opener.read(ino, handle)).toBe(CONTENT);
  await opener.end();
  await freed();
});

test("an empty file stays for an opener whose lease an earlier change has ended", async () => {
  const { deleter, opener, ino, handle } = await setUp("");
  await deleter.fs.setattr(caller(), ino, { mode: 0o600 });
  await deleter.fs.unlink(caller(), ROOT, "f");
  await opener.fs.write(caller(), ino, handle, 0, Buffer.from("text"), false);
  await opener.fs.fsync(caller(), ino, handle);
  expect(await opener.read(ino, handle)).toBe("text");
  await Promise.all([deleter.end(), opener.end()]);
});

test("[SHARE-4] a file stays for a mount that is silent when it is deleted, and for that mount's next process", async () => {
  const { deleter, opener, ino, handle, isStored, freed } = await setUp();
  const open = opener.fs.describeOpen();
  const memory = opener.kill();
  for (const session of node.node.tenants.sessions.all) if (session.id.toHex() === opener.sessionId.toHex()) session.lastHeardMs -= 10_000;
  await deleter.fs.unlink(caller(), ROOT, "f");
  await deleter.end();
  expect(await isStored()).toBe(true);
  const next = await opener.restart(memory);
  await next.fs.openAgain(open, next.fs.namespaces);
  expect(await next.read(ino, handle)).toBe(CONTENT);
  next.fs.release(ino, handle);
  await freed();
  await next.end();
});

test("a file that is deleted after a node restart stays for a mount that has not reconnected yet", async () => {
  const { deleter, opener, ino, handle } = await setUp();
  const open = opener.fs.describeOpen();
  const memory = opener.kill();
  await node.restart();
  await deleter.fs.unlink(caller(), ROOT, "f");
  const next = await opener.restart(memory);
  await next.fs.openAgain(open, next.fs.namespaces);
  expect(await next.read(ino, handle)).toBe(CONTENT);
  await Promise.all([deleter.end(), next.end()]);
});

test("a plain deletion keeps the file too, and the file cannot be linked again", async () => {
  const { deleter, opener, ino, handle, freed } = await setUp();
  await deleter.fs.locate(ROOT).volume.namespace.shard.commit({ checks: [], deletePrefixes: [inodePrefix(ino)] });
  expect(await opener.read(ino, handle)).toBe(CONTENT);
  expect(await opener.fs.link(caller(), ino, ROOT, "again").catch(({ code }) => code)).toBe("ESTALE");
  opener.fs.release(ino, handle);
  await freed();
  await Promise.all([deleter.end(), opener.end()]);
});

test("[SHARE-17] the second attempt of a call by path finds its file, although the name is replaced again after the lookup", async () => {
  const { deleter, opener, ino, handle, freed } = await setUp();
  const replace = () => deleter.fs.rename(caller(), ROOT, "new", ROOT, "f", 0);
  opener.fs.release(ino, handle);
  await deleter.put(ROOT, "new", "second");
  await replace();
  await freed();
  expect(await Promise.resolve(opener.fs.open(caller(), ino, OpenFlag.O_RDONLY)).catch(({ code }) => code)).toBe("ESTALE");
  // This file's fsync must not count against the time for which the lookup pins the file.
  await deleter.put(ROOT, "new", "third");
  opener.fs.expectRetry(caller().pid);
  const found = (await opener.fs.lookup(ROOT, "f", caller().pid))?.ino ?? 0;
  await replace();
  expect(await opener.read(found, (await opener.fs.open(caller(), found, OpenFlag.O_RDONLY)).handle)).toBe("second");
  await Promise.all([deleter.end(), opener.end()]);
});

test("[SHARE-4] a change of a symbolic link or directory succeeds although another mount replaces it before the commit", async () => {
  const [deleter, changer] = await TestFilesystem.pair(node, { wsync: "true" });
  const link = (name: string) => deleter.fs.symlink(caller(), ROOT, name, "target");
  const directory = (name: string) => deleter.fs.mkdir(caller(), ROOT, name, 0o755);
  const cases = [
    { create: link, change: (ino: number) => changer.fs.setattr(caller(), ino, { mtime: "now" }) },
    { create: directory, change: (ino: number) => changer.fs.setattr(caller(), ino, { mode: 0o700 }) },
    { create: directory, change: (ino: number) => changer.fs.setxattr(caller(), ino, "user.a", Buffer.from("value"), 0) },
  ];
  for (const [index, { create, change }] of cases.entries()) {
    const name = `name${index}`;
    const { ino } = await create(name);
    await create("new");
    await changer.fs.lookup(ROOT, name);
    const inode = await changer.fs.locate(ino).volume.namespace.get(ino);
    // The change finds the inode at once, and then waits for its lock.
    const replacing = inode.locked(() => deleter.fs.rename(caller(), ROOT, "new", ROOT, name, 0));
    await Promise.all([replacing, change(ino)]);
    expect(await changer.fs.getattr(ino)).toMatchObject({ nlink: 0 });
  }
  await Promise.all([deleter.end(), changer.end()]);
});

test("[SHARE-4] fsync of an open directory succeeds after another mount has removed it", async () => {
  const [deleter, opener] = await TestFilesystem.pair(node, { wsync: "true" });
  const { ino } = await deleter.fs.mkdir(caller(), ROOT, "d", 0o755);
  await opener.fs.lookup(ROOT, "d");
  await opener.fs.opendir(ino);
  await deleter.fs.rmdir(caller(), ROOT, "d");
  expect(await opener.fs.getattr(ino)).toMatchObject({ nlink: 0 });
  expect(await opener.fs.fsyncdir(ino)).toBeUndefined();
  await Promise.all([deleter.end(), opener.end()]);
});
