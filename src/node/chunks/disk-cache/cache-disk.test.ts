import { afterAll, expect, spyOn, test } from "bun:test";
import { cleanUp, tempDirectory } from "#test/support/resources.ts";
import { CacheDisk } from "./cache-disk.ts";
import { DiskGuard } from "./disk-guard.ts";

afterAll(cleanUp);

test("a full cache evicts its least recently used chunks without a new pass over its entries for each", async () => {
  const [ENTRIES, EVICTIONS] = [2_000, 200];
  const directory = tempDirectory("cache-");
  const dropped: string[] = [];
  const disk = new CacheDisk(directory, new DiskGuard(directory, undefined), ENTRIES, (key) => dropped.push(key));
  for (let i = 0; i < ENTRIES; i++) disk.add(`t/${i}`, 1, Date.now());
  disk.use("t/0");
  const spies = (["keys", "values", "entries", Symbol.iterator] as const).map((method) => spyOn(Map.prototype, method));
  for (let i = ENTRIES; i < ENTRIES + EVICTIONS; i++) {
    disk.add(`t/${i}`, 1, Date.now());
    await disk.trim();
  }
  const passes = spies.flatMap(({ mock }) => mock.contexts as Map<string, unknown>[]).filter((map) => map.has("t/0")).length;
  for (const spy of spies) spy.mockRestore();
  expect(dropped).toEqual(Array.from({ length: EVICTIONS }, (_, i) => `t/${i + 1}`));
  expect(passes).toBe(1);
});
