import { expect, test } from "bun:test";
import type { Attr, Offset } from "#client/fs/posix/vfs.ts";
import { PageCache } from "./page-cache.ts";

const INO = 7;

/** A kernel that drops pages when the test lets it. */
function slowKernel() {
  const asked: Offset[] = [];
  const waiting: (() => void)[] = [];
  const pages = new PageCache((_ino, from) => {
    asked.push(from);
    return new Promise((resolve) => waiting.push(resolve));
  });
  const finish = async () => {
    for (const resolve of waiting.splice(0)) resolve();
    await new Promise(setImmediate);
  };
  return { pages, asked, finish };
}

const file = (size: number) => ({ ino: INO, mode: 0o100644, size }) as Attr & { size: number };
const replacing = (bytes: number) => ({ bytes, caller: { hasEffect: false } });
const statusOf = (value: unknown) => Bun.peek.status(value);

test("a write that bypasses the page cache gets its reply only after the invalidation", async () => {
  const { pages, asked, finish } = slowKernel();
  const reply = pages.bypassed(INO, 100, 5, replacing(5));
  await new Promise(setImmediate);
  expect([asked, statusOf(reply)]).toEqual([[100], "pending"]);
  await finish();
  expect(await reply).toBe(5);
});

test("further appends cost no invalidation until the next read", async () => {
  const { pages, asked, finish } = slowKernel();
  pages.bypassed(INO, 100, 5, replacing(5));
  await finish();
  expect(pages.bypassed(INO, 105, 5, replacing(5))).toBe(5);
  pages.bypassed(INO, 0, 5, replacing(5));
  pages.forget(INO);
  pages.bypassed(INO, 110, 5, replacing(5));
  expect(asked).toEqual([100, 0, 110]);
});

test("a page that is read during a slow write is dropped, also when the write fails", async () => {
  const { pages, asked, finish } = slowKernel();
  const write = Promise.withResolvers<number>();
  const reply = Promise.resolve(pages.bypassed(INO, 0, write.promise, replacing(5))).catch((error) => error.message);
  pages.forget(INO);
  write.reject(new Error("refused"));
  await new Promise(setImmediate);
  expect([asked, statusOf(reply)]).toEqual([[0], "pending"]);
  await finish();
  expect(await reply).toBe("refused");
});

test("a size reply waits for stale pages to be dropped, again if the size changes, but never for the write", async () => {
  const { pages, asked, finish } = slowKernel();
  const attr = file(100);
  expect(pages.beforeSize(attr)).toBeNull();
  pages.bypassed(INO, 100, new Promise(() => {}), replacing(5));
  const told = pages.beforeSize(attr);
  pages.forget(INO);
  attr.size = 200;
  await finish();
  expect([asked, statusOf(told)]).toEqual([[100, 100], "pending"]);
  await finish();
  expect(statusOf(told)).toBe("fulfilled");
});

test("an open that empties the page cache spares only its own writes the invalidation, and only until the next read", () => {
  const { pages, asked } = slowKernel();
  const write = (handle: number, offset: number) => {
    pages.writesThrough(INO, handle);
    pages.bypassed(INO, offset, 5, replacing(5));
  };
  pages.openedEmpty(INO, 1);
  write(2, 100);
  write(1, 0);
  pages.openedEmpty(INO, 3);
  pages.forget(INO);
  write(3, 50);
  expect(asked).toEqual([100, 50]);
});

test("a writeback skips the bytes of a write until that has its reply, but not those of an append", async () => {
  const { pages, finish } = slowKernel();
  pages.bypassed(INO, 4_100, 10, replacing(10));
  pages.bypassed(INO, 8_000, 500, replacing(500));
  pages.bypassed(INO, 5_000, 10, replacing(0));
  expect(pages.currentParts(INO, 4_096, 4_096)).toEqual([
    { start: 0, end: 4 },
    { start: 14, end: 3_904 },
  ]);
  expect(pages.currentParts(INO, 0, 4_096)).toEqual([{ start: 0, end: 4_096 }]);
  await finish();
  expect(pages.currentParts(INO, 4_096, 4_096)).toBeNull();
});

test.each(["succeeds", "fails"])("a write that waits and then %s is skipped by a writeback only once it is buffered", async (outcome) => {
  const { pages, finish } = slowKernel();
  const [write, replacement] = [Promise.withResolvers<number>(), replacing(10)];
  Promise.resolve(pages.bypassed(INO, 0, write.promise, replacement)).catch(() => undefined);
  expect(pages.currentParts(INO, 0, 4_096)).toEqual([{ start: 0, end: 4_096 }]);
  replacement.caller.hasEffect = true;
  expect(pages.currentParts(INO, 0, 4_096)).toEqual([{ start: 10, end: 4_096 }]);
  if (outcome === "succeeds") write.resolve(10);
  else write.reject(new Error("refused"));
  await new Promise(setImmediate);
  expect(pages.currentParts(INO, 0, 4_096)).toEqual([{ start: 10, end: 4_096 }]);
  await finish();
  expect(pages.currentParts(INO, 0, 4_096)).toBeNull();
});
