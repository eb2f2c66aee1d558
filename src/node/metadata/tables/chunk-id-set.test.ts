import { expect, test } from "bun:test";
import { ChunkIdSet } from "./chunk-id-set.ts";

test("ids come back sorted, distinct and in pages, and can be deleted meanwhile", () => {
  const ids = [new Uint8Array(32), ...Array.from({ length: 9_999 }, () => crypto.getRandomValues(new Uint8Array(32)))];
  using set = new ChunkIdSet();
  for (const id of [...ids, ...ids.slice(0, 100)]) set.add(id);
  expect(set.size).toBe(ids.length);
  expect([...set.pages()].map(({ length }) => length)).toEqual([4_096, 4_096, 1_808]);
  expect([...set].map((id) => id.toHex())).toEqual(ids.map((id) => id.toHex()).sort());
  expect([set.delete(ids[0]), set.delete(ids[0]), set.has(ids[0]), set.has(ids[1])]).toEqual([2, 0, false, true]);
  let added = 0;
  for (const id of set) added += set.delete(id);
  expect([added, set.size]).toEqual([ids.length + 98, 0]);
});
