/** Prefetching of small files, as the number of records that a mount requests from the node. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { LIMITS } from "#client/fs/prefetch/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

/** Three files of this size fit into a cell of L1. Together the files need more than its half, which is the budget. */
const FILE_BYTES = 20_000;
const [DIRECTORIES, FILES_EACH] = [6, 80];
const FILES = DIRECTORIES * FILES_EACH;
const L1 = "16M";
// A stall between two reads must not make a mount forget that they are shuffled.
Object.assign(LIMITS.directories, { shuffledMs: 120_000 });

let node: TestNode;
let writer: TestFilesystem;
const mounts: TestFilesystem[] = [];
const contentOf = (file: number): string => `${file} `.padEnd(FILE_BYTES, "x");

beforeAll(async () => {
  node = await TestNode.start();
  const pair = await TestFilesystem.pair(node, { cache_mode: "organic", cache_l1_max: L1 });
  mounts.push(...pair);
  [writer] = pair;
  for (let directory = 0; directory < DIRECTORIES; directory++) {
    const { ino } = await writer.fs.mkdir(caller(), ROOT, `d${directory}`, 0o755);
    const files = Array.from({ length: FILES_EACH }, (_, i) => directory * FILES_EACH + i);
    await Promise.all(files.map((file) => writer.put(ino, `f${file}`, contentOf(file))));
  }
});
afterAll(async () => {
  await Promise.all(mounts.map((mount) => mount.end()));
  await node.stop();
});

async function freshMount(): Promise<TestFilesystem> {
  const mount = await writer.another();
  mounts.push(mount);
  return mount;
}

async function open(mount: TestFilesystem, file: number, flags: number): Promise<{ ino: number; handle: number }> {
  const directory = await mount.fs.lookup(ROOT, `d${Math.floor(file / FILES_EACH)}`);
  const { ino } = await mount.fs.lookup(directory.ino, `f${file}`);
  return { ino, handle: (await mount.fs.open(caller(), ino, flags)).handle };
}

async function read(mount: TestFilesystem, file: number): Promise<string> {
  const { ino, handle } = await open(mount, file, OpenFlag.O_RDONLY);
  const text = await mount.read(ino, handle);
  mount.fs.release(ino, handle);
  return text;
}

test("a shuffled epoch with several readers fetches each file once, in few requests", async () => {
  const mount = await freshMount();
  const order = Array.from({ length: FILES }, (_, file) => ({ file, rank: Math.random() })).sort((a, b) => a.rank - b.rank);
  const reader = async (): Promise<void> => {
    for (let next = order.pop(); next !== undefined; next = order.pop()) expect(await read(mount, next.file)).toBe(contentOf(next.file));
  };
  await Promise.all([reader(), reader(), reader(), reader()]);
  expect(mount.recordsRequested).toBeLessThan(1.05 * FILES);
  expect(mount.requests.filter((op) => op === "get").length).toBeLessThan(FILES / 2);
});

test("reads that alternate between two directories prefetch no others, unlike a walk", async () => {
  const requestedFor = async (files) => {
    const mount = await freshMount();
    await mount.fs.readdir(ROOT, await mount.fs.opendir(ROOT), 0, false, () => true);
    for (const file of files) await read(mount, file);
    return { lists: mount.requests.filter((op) => op === "list").length, records: mount.recordsRequested };
  };
  const walk = Array.from({ length: 2 * FILES_EACH }, (_, file) => file);
  const alternating = await requestedFor(walk.map((i) => (i % 2) * FILES_EACH + (i >> 1)));
  expect(alternating.records).toBeLessThan(1.05 * walk.length);
  // The count includes the root.
  expect(alternating.lists).toBe(3);
  expect((await requestedFor(walk)).lists).toBe(1 + DIRECTORIES);
});

test("a prefetched file that another mount overwrites is read with its new content", async () => {
  const mount = await freshMount();
  const files = Array.from({ length: FILES_EACH }, (_, file) => file);
  const [first, rest] = [files.slice(0, FILES_EACH / 2), files.slice(FILES_EACH / 2)];
  for (const file of first) await read(mount, file);
  expect(mount.recordsRequested).toBeGreaterThan(first.length);
  for (const file of rest) {
    const { ino, handle } = await open(writer, file, OpenFlag.O_WRONLY);
    await writer.fs.write(caller(), ino, handle, FILE_BYTES - 1, Buffer.from("y"), false);
    await writer.fs.flush(caller(), ino, handle, "");
    writer.fs.release(ino, handle);
  }
  for (const file of rest) expect(await read(mount, file)).toBe(`${contentOf(file).slice(0, -1)}y`);
});

test("files with a chunk are prefetched too, and one that another mount then overwrites is read with its new content", async () => {
  const { ino: directory } = await writer.fs.mkdir(caller(), ROOT, "pictures", 0o755);
  const picture = (file) => `${file} `.padEnd(60_000, "p");
  const files = Array.from({ length: 10 }, (_, file) => file);
  const inos = await Promise.all(files.map((file) => writer.put(directory, `p${file}`, picture(file))));
  const mount = await freshMount();
  const readPicture = async (file) => {
    const { ino } = await mount.fs.lookup((await mount.fs.lookup(ROOT, "pictures")).ino, `p${file}`);
    const { handle } = await mount.fs.open(caller(), ino, OpenFlag.O_RDONLY);
    const text = await mount.read(ino, handle);
    mount.fs.release(ino, handle);
    return text;
  };
  for (const file of files.slice(0, 3)) await readPicture(file);
  // Only a read after the arrival of their records earns the other chunks. One more cell has these records.
  await until(async () => (await readPicture(0)) === picture(0) && mount.arena.cachedCount === files.length + 1);
  const { handle } = await writer.fs.open(caller(), inos[9], OpenFlag.O_WRONLY);
  await writer.fs.write(caller(), inos[9], handle, 0, Buffer.from(picture(10)), false);
  await writer.fs.flush(caller(), inos[9], handle, "");
  writer.fs.release(inos[9], handle);
  const before = mount.recordsRequested;
  for (const file of files.slice(3, 9)) expect(await readPicture(file)).toBe(picture(file));
  expect([mount.recordsRequested, mount.arena.cachedCount]).toEqual([before, files.length + 1]);
  expect(await readPicture(9)).toBe(picture(10));
});

test("many concurrent reads of the same blocks of a file that exceeds L1 all succeed", async () => {
  const [readers, piece] = [32, "0123456789abcdef".repeat(65_536)];
  const { attr, opened } = await writer.fs.create(caller(), ROOT, "large", 0o644, OpenFlag.O_RDWR);
  for (let mib = 0; mib < 20; mib++)
    await writer.fs.write(caller(), attr.ino, opened.handle, mib * piece.length, Buffer.from(piece), false);
  await writer.fs.fsync(caller(), attr.ino, opened.handle);
  const mount = await freshMount();
  const { handle } = await mount.fs.open(caller(), (await mount.fs.lookup(ROOT, "large")).ino, OpenFlag.O_RDONLY);
  const texts = await Promise.all(Array.from({ length: readers }, () => mount.read(attr.ino, handle)));
  expect(texts.filter((text) => text === piece)).toHaveLength(readers);
  mount.fs.release(attr.ino, handle);
  writer.fs.release(attr.ino, opened.handle);
});
