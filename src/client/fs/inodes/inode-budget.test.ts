import { expect, test } from "bun:test";
import { KIB, LEASE_INOS_MAX, MIB, ROOT_INO } from "#common/protocol/limits.ts";
import { FileType } from "../records/inode-record.ts";
import { xattrsOf } from "../shard/loaded.ts";
import { Inode } from "./inode.ts";
import { InodeBudget } from "./inode-budget.ts";
import { InodeTable } from "./inode-table.ts";

/** The limit, and the growth between two evictions. */
const INODES_MAX = 65_536 + 1_024;
const attributes = { mode: FileType.REGULAR, fileId: "0123456789abcdef" };

/** A namespace's table with `count` inodes. */
function project(budget: InodeBudget, count: number, prepare = (_inode: Inode) => {}) {
  const releases: number[] = [];
  const table = new InodeTable("ns", budget, { notes: null, isPosix: () => true }, ({ length }) => releases.push(length));
  for (let number = ROOT_INO; number < ROOT_INO + count; number++) {
    const inode = new Inode(number, { number, version: 1, attributes, counters: null, region0: null, leased: true }, 0, table.memory);
    prepare(inode);
    table.add(inode, 0);
  }
  return { table, releases };
}

const sum = (numbers: number[]): number => numbers.reduce((a, b) => a + b, 0);

test.each([10, 100])("walks through %d projects stay within one budget, and return the other leases", (count) => {
  const budget = new InodeBudget();
  const job = project(budget, 200);
  const walked = Array.from({ length: count }, (_, i) => {
    if (i % 10 === 0) job.table.use(ROOT_INO);
    return project(budget, 8_000);
  });
  expect(sum([job, ...walked].map(({ table }) => table.size))).toBeWithin(65_536, INODES_MAX + 1);
  expect(sum(walked.map(({ table }) => table.used.tags))).toBeLessThanOrEqual(262_144);
  for (const { table, releases } of walked) {
    expect(table.size + sum(releases)).toBe(8_000);
    expect(table.get(ROOT_INO)).toBeDefined();
  }
  expect([job.table.size, walked[count - 1].table.size]).toEqual([200, 8_000]);
});

test("a new project gets half of the budget at once, even from many small ones that were just used", () => {
  const budget = new InodeBudget();
  for (const { table } of Array.from({ length: 100 }, () => project(budget, 655))) table.use(ROOT_INO);
  expect(project(budget, 32_000).table.size).toBe(32_000);
});

test.each([7_000, 70_000])("an idle project keeps its %d open files, and a walk through another stays bounded", (count) => {
  const budget = new InodeBudget();
  const open = project(budget, count, (inode) => inode.opened());
  const { table, releases } = project(budget, 300_000);
  expect(open.table.size).toBe(count);
  expect(table.size).toBeWithin(32_768, 1.25 * INODES_MAX);
  expect(releases.filter((length) => length > LEASE_INOS_MAX)).toEqual([]);
});

test.each([4, 40])("the entries and extents of %d projects stay within one budget", (count) => {
  const budget = new InodeBudget();
  const tables = Array.from({ length: count }, () => {
    const { table } = project(budget, 0);
    const { directories, contents } = table.memory;
    for (let number = 0; number < 100; number++) {
      const own = { entries: 1_000, bytes: 100 * KIB };
      directories.entries += own.entries;
      contents.bytes += own.bytes;
      const forget = () => {
        directories.entries -= own.entries;
        own.entries = 0;
      };
      const evictStored = () => {
        contents.bytes -= own.bytes;
        own.bytes = 0;
      };
      const inode = { number, hasContent: true, cachedDirectory: { forget }, content: { evictStored }, evictXattrs() {} };
      table.add(inode, 0);
      table.trimDirectories(inode);
    }
    return table;
  });
  expect(sum(tables.map(({ memory }) => memory.directories.entries))).toBeWithin(130_000, 262_145);
  expect(sum(tables.map(({ memory }) => memory.contents.bytes))).toBeWithin(15 * MIB, 32 * MIB + 1);
});

test.each(["closed", "open"])("the extended attributes of %s files stay within the budget, and leave it with their inodes", (state) => {
  const budget = new InodeBudget();
  const value = new Uint8Array(64 * KIB);
  const { table } = project(budget, 3_000, (inode) => {
    if (state === "open") inode.opened();
    inode.cacheXattrs(xattrsOf(new Map([["user.large", value]])));
  });
  const inodes = [...table.values()];
  expect(inodes.filter(({ xattrs }) => xattrs !== null).length * value.length).toBeWithin(15 * MIB, 32 * MIB);
  for (const { number } of inodes) table.drop(number);
  expect(budget.used.contentBytes).toBe(0);
});
