/** The trash through the Vfs: what a search reads, expiry, and removals that race with another mount. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { CommandJobs } from "#client/daemon/status/command-jobs.ts";
import { UserView } from "#client/fs/names/user-view.ts";
import { InodeFlag, OpenFlag, RenameFlag } from "#client/fs/posix/vfs.ts";
import { ReservedDirectories } from "#client/fs/trash/reserved-directories.ts";
import { Trash } from "#client/fs/trash/trash.ts";
import { TrashExpiry } from "#client/fs/trash/trash-expiry.ts";
import { dayName, expiryMs, UNBUCKETED_ENTRIES } from "#client/fs/trash/trash-layout.ts";
import { TrashRestore } from "#client/fs/trash/trash-restore.ts";
import { selectTrash, type TrashSelection } from "#client/fs/trash/trash-selection.ts";
import { TestNode } from "#node/testing/node.ts";
import { IS_LONG } from "#test/support/long.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

const ALICE = 1001;
const BOB = 1002;
const TIMEOUT_MS = 60_000;
const NO_PROGRESS = async (): Promise<void> => undefined;

let node: TestNode;
const mounts: TestFilesystem[] = [];
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(async () => {
  await Promise.all(mounts.map((mount) => mount.end()));
  await node.stop();
});

async function pair(): Promise<[TestFilesystem, TestFilesystem]> {
  const two = await TestFilesystem.pair(node, { trash_days: "40" });
  mounts.push(...two);
  return two;
}

async function viewOf({ fs }: TestFilesystem, uid = 0): Promise<UserView> {
  const { namespace } = fs.locate(ROOT).volume;
  return new UserView(namespace, await namespace.getDirectory(ROOT), caller(uid), { uid: null, gid: null });
}

const kinds = ({ found }: TrashSelection): string[] => found.map(({ path, entry }) => `${path} ${entry.kind}`);
const trashOf = async (mount: TestFilesystem): Promise<string[]> => kinds(await selectTrash(await viewOf(mount), "", NO_PROGRESS));

async function inoOf({ fs }: TestFilesystem, ...names: string[]): Promise<number> {
  let ino = ROOT;
  for (const name of names) ino = (await fs.lookup(ino, name))?.ino ?? 0;
  return ino;
}

async function namesIn({ fs }: TestFilesystem, ino: number): Promise<string[]> {
  const names: string[] = [];
  const handle = await fs.opendir(ino);
  await fs.readdir(ino, handle, 2, false, (name) => names.push(name) > 0);
  fs.releasedir(handle);
  return names;
}

test(
  "[TRASH-1] a restore of one tree reads a small part of a large trash, whose day still appears flat",
  async () => {
    const [mount, other] = await pair();
    const { fs } = mount;
    const [directories, files] = [100, 20];
    for (let d = 0; d < directories; d++) {
      const { ino } = await fs.mkdir(caller(), ROOT, `d${d}`, 0o755);
      for (let f = 0; f < files; f++) await fs.symlink(caller(), ino, `f${f}`, "target");
      for (let f = 0; f < files; f++) await fs.unlink(caller(), ino, `f${f}`);
      if (d % 2 === 0) await fs.rmdir(caller(), ROOT, `d${d}`);
    }
    const { volume } = other.fs.locate(ROOT);
    const { shard } = volume.namespace;
    const list = shard.list.bind(shard);
    let read = 0;
    shard.list = async (...args) => {
      const page = await list(...args);
      read += page.entries.length;
      return page;
    };
    for (const [path, restoredDirectories] of [["/d50", 1] as const, ["/d51", 0] as const]) {
      read = 0;
      const view = await viewOf(other);
      const restore = new TrashRestore(view, volume.tree, await selectTrash(view, path, NO_PROGRESS), path, path);
      expect(await restore.run(NO_PROGRESS)).toEqual({ files, directories: restoredDirectories, failures: [] });
      // The group with the names of its buckets, two buckets, and the listings that repeated lookups cause.
      expect(read).toBeLessThan(UNBUCKETED_ENTRIES + 4 * directories);
    }
    const left = (directories - 2) * files + directories / 2 - 1;
    expect((await trashOf(other)).length).toBe(left);
    const day = await inoOf(other, ".kiseki", "trash", dayName(Date.now()));
    const names = await namesIn(other, day);
    expect(names.length).toBe(left);
    for (const name of names.slice(0, 50)) await other.fs.unlink(caller(), day, name);
    expect((await trashOf(mount)).length).toBe(left - 50);
  },
  TIMEOUT_MS,
);

test("[TRASH-4] each entry expires by the retention of the mount that deleted it", async () => {
  const [mount] = await pair();
  const { namespace, tree } = mount.fs.locate(ROOT).volume;
  for (const name of ["long", "short", "unstated"]) await mount.put(ROOT, name, name);
  await mount.fs.unlink(caller(), ROOT, "long");
  const short = new Trash(namespace, tree, { days: 1, policyDays: 0 }, { warn: () => undefined });
  await short.unlink(await namespace.getDirectory(ROOT), "short", 0, {
    requireMayRemove: () => undefined,
    requireMayReparent: () => undefined,
  });
  short.stop();
  const today = dayName(Date.now());
  await mount.fs.rename(caller(), ROOT, "unstated", await inoOf(mount, ".kiseki", "trash", today), "1-2-unstated", 0);
  const leftAt = async (ms: number): Promise<string[]> => {
    await new TrashExpiry(namespace, tree, new AbortController().signal).run(1, ms);
    return await trashOf(mount);
  };
  expect(await leftAt(expiryMs(today, 1) - 1)).toEqual(["/long file", "/short file", "/unstated file"]);
  expect(await leftAt(expiryMs(today, 1))).toEqual(["/long file", "/unstated file"]);
  expect(await leftAt(expiryMs(today, 40) - 1)).toEqual(["/long file", "/unstated file"]);
  expect(await leftAt(expiryMs(today, 40))).toEqual([]);
  expect(await namesIn(mount, await inoOf(mount, ".kiseki", "trash"))).toEqual([]);
});

/** Runs a pass after every retention has ended. */
function expire({ fs }: TestFilesystem): Promise<boolean> {
  const { namespace, tree } = fs.locate(ROOT).volume;
  return new TrashExpiry(namespace, tree, new AbortController().signal).run(1, Number.MAX_SAFE_INTEGER);
}

test.each(IS_LONG ? [300, 3_000] : [300])(
  "[TRASH-4] of six mounts that expire %d entries at once, the further ones add no request for an entry",
  async (entries) => {
    const [deleter] = await pair();
    const requestsOf = async (count: number): Promise<number> => {
      for (let i = 0; i < entries; i++) await deleter.fs.symlink(caller(), ROOT, `f${i}`, "target");
      for (let i = 0; i < entries; i++) await deleter.fs.unlink(caller(), ROOT, `f${i}`);
      const job = await Promise.all(Array.from({ length: count }, () => deleter.another()));
      for (const { fs } of job) fs.locate(ROOT).volume.trash?.stop();
      expect(await Promise.all(job.map(expire))).toContain(true);
      const requests = job.flatMap((mount) => mount.requests).length;
      await Promise.all(job.map((mount) => mount.end()));
      expect(await namesIn(deleter, await inoOf(deleter, ".kiseki", "trash"))).toEqual([]);
      return requests;
    };
    /** A mount's requests to find the trash's directories, and to remove them. */
    const fixed = 30;
    const alone = await requestsOf(1);
    expect(alone).toBeLessThan(fixed + entries / 25);
    expect(await requestsOf(6)).toBeLessThan(alone + 5 * fixed);
  },
  TIMEOUT_MS,
);

test("[TRASH-4] expiry goes past an immutable entry, and keeps the content of open files and of other names", async () => {
  const [mount, other] = await pair();
  const names = ["immutable", "linked", "open here", "open there", "plain"];
  const [immutable, linked, here, there] = await Promise.all(names.map((name) => mount.put(ROOT, name, name)));
  for (const name of names) await mount.fs.unlink(caller(), ROOT, name);
  await other.fs.setFlags(caller(), immutable, InodeFlag.IMMUTABLE);
  await other.fs.link(caller(), linked, ROOT, "saved");
  const openHere = await mount.fs.open(caller(), here, OpenFlag.O_RDONLY);
  const openThere = await other.fs.open(caller(), there, OpenFlag.O_RDONLY);
  await expect(expire(mount)).rejects.toMatchObject({ code: "EPERM" });
  expect(await trashOf(other)).toEqual(["/immutable file"]);
  expect([await mount.read(here, openHere.handle), await other.read(there, openThere.handle)]).toEqual(["open here", "open there"]);
  expect(await other.fs.lookup(ROOT, "saved")).toMatchObject({ nlink: 1, size: "linked".length });
});

test("[TRASH-6] a rename leaves an entry for whatever it replaces, and none if it fails", async () => {
  const [mount] = await pair();
  const { fs } = mount;
  await fs.link(caller(), await mount.put(ROOT, "stays", "x"), ROOT, "link");
  await fs.symlink(caller(), ROOT, "symlink", "target");
  for (const [name, text] of Object.entries({ empty: "", file: "x", whiteout: "x", refused: "x" })) await mount.put(ROOT, name, text);
  for (const name of ["link", "symlink", "empty", "file", "whiteout"]) {
    await mount.put(ROOT, "new", "new");
    await fs.rename(caller(), ROOT, "new", ROOT, name, name === "whiteout" ? RenameFlag.WHITEOUT : 0);
  }
  for (const name of ["from", "dir"]) await fs.mkdir(caller(), ROOT, name, 0o755);
  await fs.rename(caller(), ROOT, "from", ROOT, "dir", 0);
  await expect(fs.rename(caller(), ROOT, "dir", ROOT, "refused", 0)).rejects.toMatchObject({ code: "ENOTDIR" });
  expect(await trashOf(mount)).toEqual(["/dir dir", "/empty copy", "/file file", "/link link", "/symlink copy", "/whiteout file"]);
  expect(await fs.lookup(ROOT, "refused")).toMatchObject({ nlink: 1 });
});

test("[TRASH-6] a file whose two names are removed concurrently keeps its content", async () => {
  const [mount, other] = await pair();
  for (const [i, second] of [mount, other, mount, other].entries()) {
    await mount.fs.link(caller(), await mount.put(ROOT, `a${i}`, "x"), ROOT, `b${i}`);
    await second.fs.lookup(ROOT, `b${i}`);
    await Promise.all([mount.fs.unlink(caller(), ROOT, `a${i}`), second.fs.unlink(caller(), ROOT, `b${i}`)]);
  }
  const found = (await trashOf(mount)).map((line) => line.slice("/a".length)).sort();
  expect(found).toEqual([0, 1, 2, 3].flatMap((i) => [`${i} file`, `${i} link`]));
});

test("[TRASH-2] an ordinary user's mount shows only that user's entries in a day", async () => {
  const [mount] = await pair();
  for (const uid of [ALICE, BOB]) {
    await mount.put(ROOT, `of${uid}`, "x", uid);
    await mount.fs.unlink(caller(uid), ROOT, `of${uid}`);
  }
  const { namespace, tree } = mount.fs.locate(ROOT).volume;
  const day = await namespace.getDirectory(await inoOf(mount, ".kiseki", "trash", dayName(Date.now())));
  const all = await namesIn(mount, day.ino);
  const reserved = new ReservedDirectories(namespace, tree, { uid: ALICE, gid: ALICE, ownsAll: false });
  await reserved.inherit();
  const shown: string[] = [];
  await reserved.readDay({}, day, 2, (name) => shown.push(name) > 0);
  expect([all.length, shown]).toEqual([2, [expect.stringMatching(`-of${ALICE}$`)]]);
  for (const name of all) expect((await reserved.lookup(day, name)) !== null).toBe(shown.includes(name));
  expect(await reserved.shown(day)).toMatchObject({ uid: ALICE, mode: 0o40700 });
});

test("a long command reports its progress, and waits for its sender", async () => {
  const [mount] = await pair();
  const jobs = new CommandJobs();
  const steps: string[] = [];
  const advance = async (uid: number): Promise<unknown> =>
    await jobs.advance("id", await viewOf(mount, uid), async (onProgress) => {
      if (uid !== ALICE) return "another job";
      await Bun.sleep(300);
      await onProgress(1, 2);
      steps.push("second");
      return "done";
    });
  expect(await advance(ALICE)).toEqual({ progress: { done: 1, total: 2 } });
  expect([await advance(BOB), steps]).toEqual([{ result: "another job" }, []]);
  expect([await advance(ALICE), steps]).toEqual([{ result: "done" }, ["second"]]);
});
