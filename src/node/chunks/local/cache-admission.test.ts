import { expect, test } from "bun:test";
import { CacheAdmission, PART_BYTES } from "./cache-admission.ts";

const IDS = Array.from({ length: 1_600 }, (_, n) => new Bun.CryptoHasher("sha256").update(`chunk ${n}`).digest());
const [ID] = IDS;

/** Reads every chunk through a cache that keeps what it admits. Returns the number of fills. */
function epoch(admission, cached) {
  let fills = 0;
  for (const id of IDS) {
    if (!admission.admits(id, 0)) continue;
    admission.found(id, 0, cached.has(id));
    if (cached.has(id)) continue;
    cached.add(id);
    admission.filled(id, 0);
    fills++;
  }
  return fills;
}

test("the first pass over a chunk bypasses the cache, and the second fills it", () => {
  const admission = new CacheAdmission();
  const pass = () => [0, 1, 3, 7].map((part) => admission.admits(ID, part * PART_BYTES));
  expect(pass()).toEqual([false, false, false, false]);
  expect(pass()).toEqual([true, true, true, true]);
});

test("a dataset that fits is cached by its second epoch", () => {
  const admission = new CacheAdmission();
  const cached = new Set();
  expect([1, 2, 3].map(() => epoch(admission, cached))).toEqual([0, IDS.length, 0]);
});

test("only a sample is admitted while parts are evicted before their next read, and all once they stay", () => {
  const admission = new CacheAdmission();
  const fills = [1, 2, 3, 4].map(() => epoch(admission, new Set()));
  expect(fills[3]).toBe(IDS.filter((id) => id[4] % 16 === 0).length);
  const cached = new Set();
  for (let i = 0; i < 3; i++) epoch(admission, cached);
  expect(cached.size).toBe(IDS.length);
});

test("a thousand clients that wait for one slow fill share it", () => {
  const admission = new CacheAdmission();
  admission.admits(ID, 0);
  for (let client = 0; client < 1_000; client++) {
    expect(admission.admits(ID, 0)).toBeTrue();
    admission.found(ID, 0, false);
  }
});
