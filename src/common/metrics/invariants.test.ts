import { Database } from "bun:sqlite";
import { afterEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { SpaceCredits } from "#node/space/space-credits.ts";
import { logViolationsTo, violated, violationCount } from "./invariants.ts";
import { PrometheusPage, processNumbers } from "./prometheus-page.ts";

const SESSION = new Uint8Array(16).fill(1);

afterEach(() => logViolationsTo(() => undefined));

function logged(): object[] {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  return lines;
}

test("every violation is counted, and a lasting one does not flood the log", async () => {
  const lines = logged();
  for (let i = 0; i < 1_000; i++) violated("credit", {});
  violated("cell pins", {});
  expect(lines).toMatchObject([1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1].map((count) => ({ count })));
  expect(violationCount()).toBe(1_001);
  const page = new PrometheusPage();
  page.process(processNumbers());
  expect(await page.text()).toContain("\nkiseki_invariant_violations_total 1001\n");
});

test("a cell that is unpinned twice is not handed out twice", () => {
  const lines = logged();
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const cells = arena.tryTake(1) ?? [];
  arena.unpinAll([...cells, ...cells]);
  expect(lines).toMatchObject([{ invariant: "cell pins", call: "unpin" }]);
  expect(new Set(arena.tryTake(arena.cellCount)).size).toBe(arena.cellCount);
});

test("credit that no session has is reported", () => {
  const lines = logged();
  const credits = new SpaceCredits({ bytes: 0 });
  credits.set(SESSION, 100);
  credits.giveBack(SESSION, credits.take(SESSION, 30));
  credits.set(SESSION, 50);
  expect(lines).toEqual([]);
  credits.bytes += 7;
  credits.end(SESSION);
  expect(lines).toMatchObject([{ invariant: "credit", sessionBytes: 0, totalBytes: 7 }]);
});

test("a chunk whose reference count was too low stays referenced", async () => {
  const lines = logged();
  const directory = mkdtempSync(join(tmpdir(), "kiseki-invariants-"));
  const chunk = new Uint8Array(32).fill(3);
  let engine = new SqliteEngine(directory);
  let shard = await engine.open("t", "default");
  let id = 0;
  const put = (ino: number, chunks: Uint8Array[]) =>
    shard.commit({
      session: SESSION,
      delta: makeDelta(++id, { puts: [{ key: regionKey(ino, 0), link: 0, value: new Uint8Array(9), chunks }] }),
    });
  for (const ino of [5, 6, 7]) await put(ino, [chunk]);
  await engine.close();
  const db = new Database(join(directory, "t/namespaces/default/shard.db"));
  db.run("UPDATE chunk_refs SET refs = 1");
  db.close();
  removeSums(join(directory, "t/namespaces/default/shard.db"));
  engine = new SqliteEngine(directory);
  shard = await engine.open("t", "default");
  for (const ino of [5, 6]) expect(await put(ino, [])).toMatchObject({ ok: true });
  expect(await shard.holdsChunk(chunk, 0)).toBe(true);
  expect(lines).toMatchObject([{ invariant: "reference counts", chunk: chunk.toHex() }]);
  await engine.close();
  rmSync(directory, { recursive: true });
});
