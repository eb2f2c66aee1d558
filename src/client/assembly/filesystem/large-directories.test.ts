/** Passes through a large directory whose inodes were evicted, and through many snapshots: their requests, and what a second mount changes meanwhile. */
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { LIST_PAGE_ENTRIES } from "#client/fs/inodes/directory-cache.ts";
import { InodeTable } from "#client/fs/inodes/inode-table.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { TestNode } from "#node/testing/node.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

const FILES = 5_000;

interface Listed {
  readonly name: string;
  readonly ino: number;
}

let node: TestNode;
let mount: TestFilesystem;
let other: TestFilesystem;
let large: number;
beforeAll(async () => {
  node = await TestNode.start();
  [mount, other] = await TestFilesystem.pair(node);
  large = await createLarge("large");
}, 60_000);
afterAll(async () => {
  await Promise.all([mount.end(), other.end()]);
  await node.stop();
});

async function createLarge(name: string): Promise<number> {
  const { ino } = await other.fs.mkdir(caller(), ROOT, name, 0o755);
  for (let i = 0; i < FILES; i++) await other.fs.mknod(caller(), ino, `f${(i * 1_237) % FILES}`, FileType.REGULAR | 0o644, 0);
  await other.fs.syncAll();
  return ino;
}

/** Reads 25 entries at a time, as many as the kernel may take with their attributes. */
async function list(directory: number): Promise<Listed[]> {
  const entries: Listed[] = [];
  const handle = await mount.fs.opendir(directory);
  for (let offset = 0, before = -1; entries.length > before;) {
    before = entries.length;
    await mount.fs.readdir(directory, handle, offset, false, (name, ino, _type, cookie) => {
      if (entries.length === before + 25) return false;
      offset = cookie;
      return entries.push({ name, ino }) > 0;
    });
  }
  mount.fs.releasedir(handle);
  return entries.slice(2);
}

async function listAndEvict(directory = large): Promise<Listed[]> {
  await mount.fs.wipe();
  const entries = await list(directory);
  const { namespace } = mount.fs.locate(directory).volume;
  for (const { ino } of entries) namespace.drop(namespace.numberOf(ino));
  mount.requests.length = 0;
  return entries;
}

async function snapshotsDirectory(): Promise<number> {
  return (await mount.fs.lookup((await mount.fs.lookup(ROOT, ".kiseki")).ino, "snapshots")).ino;
}

const byName = (a: Listed, b: Listed): number => (a.name < b.name ? -1 : 1);
const createSnapshot = (name: string) => other.node.call("snapshotCreate", { ns: "default", name, token: 1 });

test.each([
  ["the order of readdir", () => 0],
  ["the order of names", byName],
  ["the reverse order of names", (a: Listed, b: Listed) => byName(b, a)],
  ["the order of inode numbers", (a: Listed, b: Listed) => a.ino - b.ino],
])("lookups in %s take one request for 50 files", async (_order, compare) => {
  for (const { name, ino } of (await listAndEvict()).sort(compare)) expect((await mount.fs.lookup(large, name))?.ino).toBe(ino);
  expect(mount.requests.length).toBeLessThan(FILES / 50);
});

async function firstNames(directory: number, count = 25): Promise<string[]> {
  const [handle, names] = [await mount.fs.opendir(directory), []];
  await mount.fs.readdir(directory, handle, 0, false, (name) => names.length < count + 2 && names.push(name) > 0);
  mount.fs.releasedir(handle);
  return names.slice(2);
}

const listRequests = (): number => mount.requests.filter((op) => op === "list").length;

test.each([
  ["in turn", 1],
  ["at once", 30],
])("30 readers of only the first entries, %s, fetch one page", async (_when, readers) => {
  const expected = (await listAndEvict()).slice(0, 25).map(({ name }) => name);
  await mount.fs.wipe();
  for (let done = 0; done < 30; done += readers)
    for (const names of await Promise.all(Array.from({ length: readers }, () => firstNames(large)))) expect(names).toEqual(expected);
  expect(listRequests()).toBe(1);
});

test("a queue's worker meets each entry in order, and fetches each page once", async () => {
  const queue = await createLarge("queue");
  const expected = (await listAndEvict(queue)).slice(0, LIST_PAGE_ENTRIES / 2).map(({ name }) => name);
  await mount.fs.wipe();
  const taken = [];
  while (taken.length < expected.length) {
    taken.push((await firstNames(queue, LIST_PAGE_ENTRIES - 100))[0]);
    await mount.fs.unlink(caller(), queue, taken.at(-1));
  }
  expect([taken, listRequests()]).toEqual([expected, 2]);
}, 60_000);

test.each(["this", "another"])("the first entries show a name that %s mount has removed or added", async (which) => {
  const { fs } = which === "this" ? mount : other;
  await mount.fs.wipe();
  const [first, ...rest] = await firstNames(large);
  await fs.unlink(caller(), large, first);
  expect(await firstNames(large, rest.length)).toEqual(rest);
  await fs.mknod(caller(), large, first, FileType.REGULAR | 0o644, 0);
  expect(await firstNames(large)).toEqual([first, ...rest]);
  await fs.syncAll();
});

test("a sorted pass still takes one request for 50 files after eviction has gone through the whole cache", async () => {
  const entries = (await listAndEvict()).sort(byName);
  const use = spyOn(InodeTable.prototype, "use");
  mount.fs.locate(large).volume.namespace.peek(large);
  const [table] = use.mock.contexts as InodeTable[];
  use.mockRestore();
  for (const [i, { name, ino }] of entries.entries()) {
    if (i === FILES / 2) table.evictInodes(Math.floor(table.size / 2));
    expect((await mount.fs.lookup(large, name))?.ino).toBe(ino);
  }
  expect(mount.requests.length).toBeLessThan(FILES / 50);
});

test("requests by inode number are predicted too, also in a snapshot", async () => {
  await createSnapshot("s0");
  const { ino: directory } = await mount.fs.lookup((await mount.fs.lookup(await snapshotsDirectory(), "s0")).ino, "large");
  for (const { ino } of (await listAndEvict(directory)).sort(byName)) expect((await mount.fs.getattr(ino)).ino).toBe(ino);
  expect(mount.requests.length).toBeLessThan(FILES / 50);
});

test("[SHARE-2] a pass sees each change that another mount makes just ahead of it", async () => {
  const changes: ((entry: Listed) => Promise<{ ino: number; mode: number } | null>)[] = [
    ({ ino }) => other.fs.setattr(caller(), ino, { mode: 0o600 }),
    ({ name }) => other.fs.unlink(caller(), large, name).then(() => null),
    ({ name }) => other.fs.unlink(caller(), large, name).then(() => other.fs.mkdir(caller(), large, name, 0o700)),
  ];
  for (const [i, entry] of (await listAndEvict()).sort(byName).entries()) {
    const expected = i % 400 === 0 ? await changes[i % changes.length](entry) : { ino: entry.ino, mode: FileType.REGULAR | 0o644 };
    const found = await mount.fs.lookup(large, entry.name);
    expect([found?.ino, found?.mode]).toEqual([expected?.ino, expected?.mode]);
  }
  expect(mount.requests.length).toBeLessThan(FILES / 20);
});

/** Deletes a tree on a mount that has cached none of it. Returns the requests. */
async function removeCold(name: string, listTop: typeof list): Promise<string[]> {
  // A mount that has the files leased would prevent write-behind.
  await other.end();
  other = await mount.another();
  mount.requests.length = 0;
  const remove = async (parent: number, name: string, read: typeof list): Promise<void> => {
    const { ino, mode } = await mount.fs.lookup(parent, name);
    if ((mode & FileType.MASK) !== FileType.DIRECTORY) return await mount.fs.unlink(caller(), parent, name);
    for (const entry of await read(ino)) await remove(ino, entry.name, list);
    await mount.fs.rmdir(caller(), parent, name);
  };
  await remove(ROOT, name, listTop);
  expect(await other.fs.lookup(ROOT, name)).toBeNull();
  return mount.requests;
}

test("rm -r of a large directory takes one request for 30 files", async () => {
  // Both mounts have contended for the first directory, so the node grants no write-behind in it for some seconds.
  await createLarge("unshared");
  const requests = await removeCold("unshared", async (ino) => (await listAndEvict(ino)).sort((a, b) => a.ino - b.ino));
  expect(requests.length).toBeLessThan(FILES / 30);
}, 60_000);

test("rm -r of a tree waits for the leases of several directories at once", async () => {
  const directories = 100;
  const tree = await other.fs.mkdir(caller(), ROOT, "tree", 0o755);
  for (let i = 0; i < directories; i++) {
    const { ino } = await other.fs.mkdir(caller(), tree.ino, `d${i}`, 0o755);
    for (const name of ["a", "b", "c"]) await other.fs.symlink(caller(), ino, name, "target");
  }
  const call = spyOn(mount.node, "call");
  await removeCold("tree", list);
  const awaited = call.mock.calls.filter(([op, request]) => op === "commit" && !request.delta.isBuffered);
  expect(awaited.length).toBeWithin(1, directories / 2);
}, 60_000);

test("ls -l of .kiseki/snapshots makes the node send each snapshot twice, however many there are", async () => {
  await createSnapshot("s0");
  const directory = await snapshotsDirectory();
  for (const count of [20, 200]) {
    for (let i = 0; i < count; i++) await createSnapshot(`s${i}`);
    mount.snapshotsReceived = 0;
    for (const { name } of await list(directory)) expect(await mount.fs.lookup(directory, name)).not.toBeNull();
    expect(mount.snapshotsReceived).toBe(2 * count);
  }
}, 60_000);
