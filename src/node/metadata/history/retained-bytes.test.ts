/** The live bytes of a shard with snapshots, compared with those of a shard that gets the same deltas and has none. */
import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import type { CommitRequest, ScrubPosition } from "../engine.ts";
import { SqliteShard } from "../sqlite/shard.ts";
import { makeDelta } from "../testing/deltas.ts";
import { commandRequest } from "./commands.ts";

const ROOT = mkdtempSync(join(tmpdir(), "kiseki-retained-"));
afterAll(() => rmSync(ROOT, { recursive: true }));

const SESSION = new Uint8Array(16).fill(1);
const CHUNK_BYTES = 5_000;
/** Makes a shard one of 0.4.0. */
const REMOVE_COUNTS = `
${["kept_row_new", "kept_row_old", "kept_chunks_new", "kept_chunks_old", "kept_changed"].map((name) => `DROP TRIGGER ${name};`).join("")}
DROP TABLE kept_rows; ALTER TABLE chunk_refs DROP COLUMN kept; ALTER TABLE chunk_sums DROP COLUMN kept; ALTER TABLE snapshots DROP COLUMN bytes;`;

const pick = (count: number): number => Math.floor(Math.random() * count);
const putOf = (key: Uint8Array, first: number, count: number) => ({
  key,
  link: 0,
  chunks: Array.from({ length: count }, (_, i) => new Uint8Array(Bun.SHA256.hash(String(first + i)).buffer)),
  value: new Uint8Array(1 + pick(200)),
});

class Fixture {
  #directory = mkdtempSync(join(ROOT, "shard-"));
  shard = new SqliteShard(join(this.#directory, "shard.db"));
  #id = 0;

  async commit(parts: Partial<Delta>, admit?: CommitRequest["admit"]): Promise<void> {
    const sizes = (parts.puts ?? []).flatMap(({ chunks }) => chunks.map((id) => ({ id, bytes: CHUNK_BYTES, isCounted: true })));
    expect(await this.shard.commit({ session: SESSION, delta: makeDelta(++this.#id, parts), sizes, admit })).toMatchObject({ ok: true });
  }

  /** Creates a snapshot and returns its size. */
  async snapshot(): Promise<number | null | undefined> {
    await this.shard.commit(commandRequest({ create: `s${++this.#id}`, token: 0 }));
    return (await this.shard.snapshots()).at(-1)?.bytes;
  }

  async deleteSnapshot(index: number): Promise<void> {
    await this.shard.commit(commandRequest({ delete: (await this.shard.snapshots())[index]?.id ?? 0 }));
  }

  async crash(): Promise<void> {
    const copy = mkdtempSync(join(ROOT, "shard-"));
    cpSync(this.#directory, copy, { recursive: true });
    await this.shard.close();
    this.#directory = copy;
    this.shard = new SqliteShard(join(copy, "shard.db"));
  }

  async changeFile(sql: string): Promise<void> {
    await this.shard.close();
    {
      using db = new Database(join(this.#directory, "shard.db"));
      db.run(sql);
    }
    removeSums(join(this.#directory, "shard.db"));
    this.shard = new SqliteShard(join(this.#directory, "shard.db"));
  }

  async liveBytes(): Promise<number> {
    while (this.shard.isBusy) await new Promise((resolve) => setImmediate(resolve));
    return this.shard.usage().bytes + this.shard.chunkSums().chargedBytes - this.shard.retainedBytes();
  }

  problems(): Promise<string[]> {
    return Array.fromAsync(this.shard.verify(() => undefined));
  }
}

test("[VOLUME-8] snapshots add no live bytes, through random changes, crashes and upgrades", async () => {
  const [it, plain] = [new Fixture(), new Fixture()];
  const both = (parts: Partial<Delta>) => Promise.all([it.commit(parts), plain.commit(parts)]);
  const inos = [3, 4, 5];
  await it.snapshot();
  for (let step = 0; step < 300; step++) {
    const slot = pick(inos.length);
    const ino = inos[slot] as number;
    const key = regionKey(ino, pick(2));
    const actions = [
      () => both({ puts: [putOf(key, pick(20), pick(4))] }),
      // Enough references for a deferred delete, and for a purge in several slices.
      () => both({ puts: [putOf(key, pick(20), pick(4) === 0 ? 1_100 : 30)] }),
      async () => (await it.shard.get([key]))?.[0]?.value.length < 1_000 && both({ puts: [{ ...putOf(key, 0, 0), isAppend: true }] }),
      () => both({ deletes: [key], bumps: [{ ino: 1, links: 0, entries: 1, mtimeSec: step, mtimeNsec: 0 }] }),
      () => {
        inos[slot] = step + 10;
        return both({ deletePrefixes: [inodePrefix(ino)] });
      },
      async () => {
        const count = (await it.shard.snapshots()).length;
        expect(await it.liveBytes()).toBe(await plain.liveBytes());
        // The deleted snapshot's purge runs while the next one is measured.
        if (count > 2) await it.deleteSnapshot(pick(count));
        expect(await it.snapshot()).toBe(await plain.liveBytes());
      },
    ];
    await actions[pick(actions.length)]?.();
    if (step % 50 === 20) await it.crash();
    if (step % 50 === 49) await it.changeFile(REMOVE_COUNTS);
  }
  expect(await it.liveBytes()).toBe(await plain.liveBytes());
  while ((await it.shard.snapshots()).length > 0) await it.deleteSnapshot(0);
  expect([await it.liveBytes(), it.shard.retainedBytes(), await it.problems()]).toEqual([await plain.liveBytes(), 0, []]);
  await Promise.all([it.shard.close(), plain.shard.close()]);
});

test("a chunk that returns from a snapshot is charged as live data, and the scrub corrects a wrong sum", async () => {
  const it = new Fixture();
  await it.commit({ puts: [putOf(regionKey(5, 0), 0, 3), putOf(regionKey(6, 0), 0, 1)] });
  await it.snapshot();
  await it.commit({ deletePrefixes: [inodePrefix(5)] });
  let charges: number[] = [];
  await it.commit({ puts: [putOf(regionKey(7, 0), 0, 2)] }, (_growth, charge) => {
    charges = [charge(false), charge(true)];
    return null;
  });
  expect(charges).toEqual([0, CHUNK_BYTES]);

  const retainedBytes = it.shard.retainedBytes();
  await it.changeFile("UPDATE chunk_sums SET kept = kept + 1 WHERE kept > 0");
  expect(await it.problems()).toHaveLength(1);
  logViolationsTo(() => undefined);
  let at: ScrubPosition | null = null;
  do at = (await it.shard.scrub(at)).next;
  while (at !== null);
  expect([it.shard.retainedBytes(), await it.problems()]).toEqual([retainedBytes, []]);
  logViolationsTo(() => undefined);
  await it.shard.close();
});
