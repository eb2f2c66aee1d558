import { expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readlinkSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { DESCRIPTORS_PER_SHARD, SqliteEngine } from "./sqlite/engine.ts";
import { makeDelta } from "./testing/deltas.ts";

const SESSION = new Uint8Array(16).fill(1);
const NAMESPACES = 40;
const OPEN_MAX = 3;

function openFilesBelow(directory: string): number {
  return readdirSync("/proc/self/fd").filter((fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`).startsWith(directory);
    } catch {
      return false;
    }
  }).length;
}

test("[NODE-4] many namespaces share a few open slots without losing deltas or reusing numbers", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-lazy-"));
  const first = new Map<string, number | null>();
  const engine = new SqliteEngine(directory, {
    openShardsMax: OPEN_MAX,
    onFirstOpen: (_tenant, namespace, _shard, seq) => {
      expect(first.has(namespace)).toBeFalse();
      first.set(namespace, seq);
    },
  });
  const names = Array.from({ length: NAMESPACES }, (_, i) => `n${i}`);
  const shards = await Promise.all(names.map((name) => engine.open("t", name)));
  let most = 0;
  const numbers = new Map<number, number[]>();
  await Promise.all(
    shards.map(async (shard, i) => {
      for (let round = 1; round <= 5; round++) {
        const value = new Uint8Array([i, round]);
        const delta = makeDelta(round, { puts: [{ key: inodeKey(round + 1), link: 0, chunks: [], value }], durable: round % 2 === 0 });
        expect(await shard.commit({ session: SESSION, delta })).toMatchObject({ ok: true });
        // A resent delta is recognized, even if the shard was closed in between.
        expect(await shard.commit({ session: SESSION, delta })).toMatchObject({ ok: true, replayed: true });
        numbers.set(i, [...(numbers.get(i) ?? []), (await shard.grantInos(10)).first]);
        most = Math.max(most, engine.openCount);
        expect(openFilesBelow(directory)).toBeLessThanOrEqual(OPEN_MAX * DESCRIPTORS_PER_SHARD);
      }
    }),
  );
  expect(most).toBeLessThanOrEqual(OPEN_MAX);
  for (const [i, shard] of shards.entries()) {
    expect((await shard.usage()).inodes).toBe(5);
    const records = await shard.get([2, 3, 4, 5, 6].map(inodeKey));
    expect(records?.map((record) => [...(record?.value ?? [])])).toEqual([1, 2, 3, 4, 5].map((round) => [i, round]));
    const { seq, recoveredSeq } = await shard.state();
    expect([seq >= 5, recoveredSeq]).toEqual([true, 0]);
    // Inode number ranges never overlap, and closing a shard wastes none.
    const granted = numbers.get(i) ?? [];
    expect(granted).toEqual(granted.map((_, round) => (granted[0] as number) + 10 * round));
  }
  expect(first.size).toBe(NAMESPACES);
  await engine.close();
  expect(openFilesBelow(directory)).toBe(0);
  expect(async () => await shards[0]?.get([])).toThrow();
  rmSync(directory, { recursive: true });
});

test("[NODE-5] a namespace in use stays open while another tenant opens many others", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-lazy-"));
  const engine = new SqliteEngine(directory, { openShardsMax: OPEN_MAX });
  const used = await engine.open("light", "n");
  await used.get([]);
  for (let i = 0; i < 2 * OPEN_MAX; i++) {
    await (await engine.open("heavy", `n${i}`)).get([]);
    // The read is synchronous. A closed shard would have to wait for a slot.
    expect(used.get([])).toEqual([]);
  }
  await engine.close();
  rmSync(directory, { recursive: true });
});
