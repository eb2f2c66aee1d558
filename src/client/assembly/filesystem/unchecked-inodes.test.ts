/**
 * Requests that arrive after another mount has changed the inode that the kernel checked. A mount here is a Filesystem without a kernel, so each request
 * is one that the kernel has allowed.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { OpenFlag, RenameFlag } from "#client/fs/posix/vfs.ts";
import { TestNode } from "#node/testing/node.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

const [USER, OTHER] = [1001, 1002];

let node: TestNode;
let here: TestFilesystem;
let there: TestFilesystem;
let count = 0;
beforeAll(async () => {
  node = await TestNode.start();
  [here, there] = await TestFilesystem.pair(node, { trash_days: "1" });
});
afterAll(async () => {
  await Promise.all([here.end(), there.end()]);
  await node.stop();
});

async function directory(mode: number): Promise<number> {
  return (await there.fs.mkdir(caller(), ROOT, `d${count++}`, mode)).ino;
}

async function outcome(call: () => unknown): Promise<string> {
  try {
    await call();
    return "ok";
  } catch (error) {
    return (error as { code: string }).code;
  }
}

test("[ATOMIC-6] a user cannot remove, replace or move another user's entry that has taken a name in a sticky directory", async () => {
  const [sticky, open] = [await directory(0o1777), await directory(0o777)];
  await here.put(sticky, "own", "mine", USER);
  await there.put(sticky, "file", "theirs", OTHER);
  await there.fs.mkdir(caller(OTHER), sticky, "directory", 0o777);
  const user = caller(USER);
  const outcomes = [
    await outcome(() => here.fs.unlink(user, sticky, "file")),
    await outcome(() => here.fs.rmdir(user, sticky, "directory")),
    await outcome(() => here.fs.rename(user, sticky, "file", open, "taken", 0)),
    await outcome(() => here.fs.rename(user, sticky, "own", sticky, "file", 0)),
    await outcome(() => here.fs.rename(user, sticky, "own", sticky, "file", RenameFlag.EXCHANGE)),
  ];
  expect(outcomes).toEqual(Array(5).fill("ESTALE"));
  expect(await there.fs.lookup(sticky, "file")).toMatchObject({ uid: OTHER, nlink: 1 });
  expect(await outcome(() => here.fs.unlink(user, sticky, "own"))).toBe("ok");
});

test("the second attempt is allowed for the inode that the kernel has looked up again, and refused for yet another one", async () => {
  const sticky = await directory(0o1777);
  const user = { ...caller(USER), pid: 77 };
  await there.put(sticky, "file", "first", OTHER);
  here.fs.expectRetry(user.pid);
  await here.fs.lookup(sticky, "file", user.pid);
  await there.fs.unlink(caller(OTHER), sticky, "file");
  await there.put(sticky, "file", "second", OTHER);
  expect(await outcome(() => here.fs.unlink(user, sticky, "file"))).toBe("EPERM");
  // With CAP_FOWNER the kernel allows the call after this lookup.
  await here.fs.lookup(sticky, "file", user.pid);
  expect(await outcome(() => here.fs.unlink(user, sticky, "file"))).toBe("ok");
});

test("a user cannot give a new parent to a directory that they may not write", async () => {
  const [from, to] = [await directory(0o777), await directory(0o777)];
  await there.fs.mkdir(caller(OTHER), from, "theirs", 0o755);
  await here.put(to, "own", "mine", USER);
  const user = caller(USER);
  expect(await outcome(() => here.fs.rename(user, from, "theirs", to, "moved", 0))).toBe("ESTALE");
  expect(await outcome(() => here.fs.rename(user, to, "own", from, "theirs", RenameFlag.EXCHANGE))).toBe("ESTALE");
  expect(await outcome(() => here.fs.rename(user, from, "theirs", from, "renamed", 0))).toBe("ok");
});

test("O_CREAT opens another user's new file only for the access that its mode allows, and truncates nothing otherwise", async () => {
  const open = await directory(0o777);
  const ino = await there.put(open, "file", "theirs", OTHER, 0o644);
  const create = (flags: number): Promise<string> => outcome(() => here.fs.create(caller(USER), open, "file", 0o644, flags));
  const { O_RDONLY, O_WRONLY, O_TRUNC } = OpenFlag;
  expect([await create(O_WRONLY), await create(O_RDONLY | O_TRUNC), await create(O_RDONLY)]).toEqual(["ESTALE", "ESTALE", "ok"]);
  expect((await there.fs.getattr(ino)).size).toBe(6);
});

test("[ATOMIC-6] a create that is repeated after a restart of the mount process does not open the file that has replaced its own", async () => {
  const [first, other] = await TestFilesystem.pair(node, { wsync: "true" });
  const user = { ...caller(USER), request: 42 };
  await first.fs.create(user, ROOT, "file", 0o600, OpenFlag.O_RDWR);
  const next = await first.restart(first.kill());
  await other.fs.unlink(caller(), ROOT, "file");
  await other.put(ROOT, "file", "secret", OTHER, 0o600);
  expect(await outcome(() => next.fs.create(user, ROOT, "file", 0o600, OpenFlag.O_RDWR))).toBe("ESTALE");
  expect(await outcome(() => next.fs.create(user, ROOT, "file", 0o600, OpenFlag.O_RDWR | OpenFlag.O_EXCL))).toBe("EEXIST");
  await Promise.all([next.end(), other.end()]);
});

test("[ATOMIC-6] the former owner's chmod does not apply after another mount's chown, whether it was buffered or arrives later", async () => {
  const open = await directory(0o777);
  const user = caller(USER);
  const [late, buffered] = [await here.put(open, "late", "x", USER), await here.put(open, "buffered", "x", USER)];
  const { handle } = await here.fs.open(user, buffered, OpenFlag.O_WRONLY);
  await here.fs.write(user, buffered, handle, 0, Buffer.from("y"), false);
  await here.fs.setattr(user, buffered, { mode: 0o777 });
  for (const ino of [late, buffered]) await there.fs.setattr(caller(), ino, { uid: 0, mode: 0o700 });
  expect(await outcome(() => here.fs.setattr(user, late, { mode: 0o4755 }))).toBe("EPERM");
  await here.fs.fsync(user, buffered, handle);
  for (const ino of [late, buffered]) expect(await there.fs.getattr(ino)).toMatchObject({ uid: 0, mode: 0o100700 });
});

test("[ATOMIC-6] a write clears the set-user-ID bit that another mount has set since the file was opened", async () => {
  const user = { ...caller(USER), killPriv: true };
  const ino = await there.put(await directory(0o777), "file", "x", 0, 0o666);
  const { handle } = await here.fs.open(user, ino, OpenFlag.O_WRONLY);
  await there.fs.setattr(caller(), ino, { mode: 0o4755 });
  await here.fs.write(user, ino, handle, 0, Buffer.from("y"), false);
  await here.fs.fsync(user, ino, handle);
  expect((await there.fs.getattr(ino)).mode).toBe(0o100755);
});

test("a user who creates the trash directories first does not get other users' deleted files", async () => {
  const [mount, other] = await TestFilesystem.pair(node, { trash_days: "1" });
  let day = ROOT;
  for (const name of [".kiseki", "trash", new Date().toISOString().slice(0, 10)])
    day = (await other.fs.mkdir(caller(USER), day, name, 0o777)).ino;
  await mount.put(ROOT, "file", "private", OTHER);
  await mount.fs.unlink(caller(OTHER), ROOT, "file");
  expect(await other.fs.getattr(day)).toMatchObject({ uid: process.getuid(), mode: 0o40700 });
  await Promise.all([mount.end(), other.end()]);
});

test("[ATOMIC-6] a chmod of a user's own directory does not apply to another user's into which it was merged", async () => {
  const [first, other] = await TestFilesystem.pair(node);
  const parent = (await first.fs.mkdir(caller(), ROOT, "parent", 0o777)).ino;
  await first.fs.syncAll();
  const own = (await first.fs.mkdir(caller(USER), parent, "shared", 0o777)).ino;
  const memory = first.kill();
  for (const session of node.node.tenants.sessions.all) if (session.id.toHex() === first.sessionId.toHex()) session.lastHeardMs -= 10_000;
  const theirs = (await other.fs.mkdir(caller(OTHER), parent, "shared", 0o1777)).ino;
  await other.fs.syncAll();
  const next = await first.restart(memory);
  await next.fs.syncAll();
  expect((await next.fs.getattr(own)).ino).toBe(theirs);
  expect(await outcome(() => next.fs.setattr(caller(USER), own, { mode: 0o777 }))).toBe("EPERM");
  expect(await outcome(() => next.fs.setattr(caller(USER), own, { gid: USER }))).toBe("EPERM");
  expect(await other.fs.getattr(theirs)).toMatchObject({ uid: OTHER, gid: OTHER, mode: 0o41777 });
  expect(await outcome(() => next.fs.setattr(caller(OTHER), own, { mode: 0o1775 }))).toBe("ok");
  await Promise.all([next.end(), other.end()]);
});
