import { expect, test } from "bun:test";
import { LockedPages, type PageSpan } from "./locked-pages.ts";

const PAGE_BYTES = 100;
const span = (start: number, end: number, ino = 1): PageSpan => ({ ino, start: BigInt(start), end: BigInt(end) });
const FILE = span(0, 1_000);

test("[SHARE-12] an invalidation leaves out the pages of a read while it waits", () => {
  const pages = new LockedPages(PAGE_BYTES);
  const endWait = pages.add("read", 1, 200, 300);
  expect(pages.around(FILE)).toEqual([span(0, 200), span(500, 1_000)]);
  expect(pages.around(span(0, 1_000, 2))).toEqual([span(0, 1_000, 2)]);
  endWait();
  expect([pages.around(FILE), pages.isEmpty]).toEqual([[FILE], true]);
});

test("[SHARE-12] a write's page is left out only once its own invalidation has blocked, and is due after the reply", () => {
  const pages = new LockedPages(PAGE_BYTES);
  const endWait = pages.add("write", 1, 250, 200);
  pages.blocked(FILE);
  expect(pages.around(FILE)).toEqual([span(0, 200), span(200, 400), span(500, 1_000), span(400, 500)]);
  pages.blocked(span(400, 500));
  expect(pages.around(FILE)).toEqual([span(0, 200), span(200, 400), span(500, 1_000)]);
  expect(endWait()).toMatchObject([span(400, 500)]);
});
