/** One cache for several processes and disks. */
import { afterAll, expect, test } from "bun:test";
import { closeSync, existsSync, mkdirSync, mkdtempSync, openSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { until } from "#test/support/deadline.ts";
import { chooseCacheDirectories } from "./cache-directories.ts";
import { CacheReader } from "./cache-reader.ts";
import { ChunkCache, NodeCache } from "./chunk-cache.ts";

const top = mkdtempSync(join(tmpdir(), "kiseki-cache-index-"));
afterAll(() => rmSync(top, { recursive: true }));

/** With its checksum, a file of 1,000 bytes. */
const object = (n: number) => new Uint8Array(996).fill(n);
const newDirectory = () => mkdtempSync(join(top, "disk-"));
const filesIn = (directory: string) => (existsSync(join(directory, "acme")) ? readdirSync(join(directory, "acme")).sort() : []);
const firstByte = async (cache: ChunkCache, name: string) => (await cache.get(`acme/${name}`, 0, 1))?.bytes[0];

/** Opens the cache as in a chunk server, which has no index. */
function serverOf({ index }: NodeCache): ChunkCache {
  return new ChunkCache(index.layout, { ...index.open(), mayHave: () => true }, new CacheReader(index.layout), index.maxBytes);
}

test("[SERVER-5] the node and its servers share the files, one limit and one LRU order", async () => {
  const directory = newDirectory();
  const node = await NodeCache.open([directory], 3_000);
  const [first, second] = [serverOf(node), serverOf(node)];
  await node.keep("acme/1", object(1));
  await first.keep("acme/2", object(2));
  await Promise.all([first, second].map((server) => server.keep("acme/3", object(3))));
  expect([await firstByte(node, "2"), await firstByte(node, "3"), await firstByte(second, "1")]).toEqual([2, 3, 1]);
  await second.keep("acme/4", object(4));
  expect(filesIn(directory)).toEqual(["1", "3", "4"]);
  node.drop("acme/1");
  expect(await firstByte(node, "1")).toBeUndefined();
  await until(async () => (await firstByte(second, "1")) === undefined);
  node.close();
});

test("a write that is overtaken by a drop, a shred or the death of its server leaves no file", async () => {
  const directory = newDirectory();
  const node = await NodeCache.open([directory], 1_000);
  const dying = node.index.open();
  expect(await dying.reserve("acme/1", 1_000)).toBe(true);
  mkdirSync(join(directory, "acme"));
  writeFileSync(join(directory, "acme/1.new"), "part");
  dying.close();
  await until(() => filesIn(directory).length === 0);
  for (const overtake of [() => node.drop("acme/1"), () => node.index.forget("acme")]) {
    const ledger = node.index.open();
    expect(await ledger.reserve("acme/1", 1_000)).toBe(true);
    await overtake();
    mkdirSync(join(directory, "acme"), { recursive: true });
    writeFileSync(join(directory, "acme/1"), "whole");
    ledger.written("acme/1", true);
    await until(() => !existsSync(join(directory, "acme/1")));
  }
  expect(await node.index.open().reserve("acme/2", 1)).toBe(false);
  node.close();
});

test("[SERVER-5] each disk gets an equal share, and a new disk leaves no stale file on the others", async () => {
  const disks = [newDirectory(), newDirectory(), newDirectory()];
  const two = await NodeCache.open(disks.slice(0, 2), 100_000);
  for (let n = 0; n < 200; n++) await two.keep(`acme/${n}`, object(n));
  two.close();
  expect(disks.map((disk) => filesIn(disk).length)).toEqual([50, 50, 0]);
  const three = await NodeCache.open(disks, 150_000);
  const cached = disks.flatMap(filesIn);
  expect(await Promise.all(cached.map((name) => firstByte(three, name)))).toEqual(cached.map(Number));
  expect([cached.length > 33, cached.length < 100]).toEqual([true, true]);
  three.close();
});

test("[SERVER-5] a directory that is no longer used is deleted, and nothing else on its disk", async () => {
  const [data, first, second] = [new DataDirectory(newDirectory()), newDirectory(), newDirectory()];
  writeFileSync(join(first, "foreign"), "");
  const start = async (disks: string[], maxBytes = 1) => {
    for (const path of await chooseCacheDirectories(data, { maxBytes, disks, node: "n" }))
      mkdirSync(join(path, "acme"), { recursive: true });
    return [data.path, first, second].map((path) => readdirSync(path).sort().join(" "));
  };
  expect(await start([])).toEqual(["chunk-cache", "foreign", ""]);
  expect(await start([first, second])).toEqual(["chunk-cache-dirs.json", "chunk-cache.n foreign", "chunk-cache.n"]);
  expect(await start([second])).toEqual(["chunk-cache-dirs.json", "foreign", "chunk-cache.n"]);
  expect(await start([second], 0)).toEqual(["", "foreign", ""]);
  symlinkSync(first, join(second, "chunk-cache.n"));
  await expect(start([second])).rejects.toThrow("chunk-cache.n is not a directory of this user");
});

test("[SERVER-6] a read that hangs is a miss, spares the other disk, and delays a deletion only until it returns", async () => {
  const node = await NodeCache.open([newDirectory(), newDirectory()], 1_000_000);
  const { layout } = node.index;
  const keys = Array.from({ length: 64 }, (_, n) => `acme/${n}`);
  const {
    0: [hung, dropped, cached],
    1: [other],
  } = Object.groupBy(keys, (key) => layout.diskOf(key));
  for (const key of keys) await node.keep(key, object(7));
  rmSync(layout.pathOf(hung));
  Bun.spawnSync(["mkfifo", layout.pathOf(hung)]);
  const take = () => expect.unreachable("the caller's memory is in use again when the read returns");
  expect(await node.get(hung, 0, 1, take)).toBeNull();
  node.drop(dropped);
  await node.keep(dropped, object(8));
  expect([await node.get(cached, 0, 1), (await node.get(other, 0, 1))?.bytes[0]]).toEqual([null, 7]);

  closeSync(openSync(layout.pathOf(hung), "w"));
  await until(() => !existsSync(layout.pathOf(dropped)));
  const memory = new Uint8Array(1);
  await node.get(cached, 0, 1, () => memory);
  expect(memory[0]).toBe(7);
  node.close();
});
