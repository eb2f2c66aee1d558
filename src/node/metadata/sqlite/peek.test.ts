import { afterAll, expect, test } from "bun:test";
import { copyFileSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeKey, regionKey } from "#common/protocol/model/record-keys.ts";
import type { ShardSummary } from "../engine.ts";
import { makeDelta } from "../testing/deltas.ts";
import { peekShard } from "./peek.ts";
import { SqliteShard } from "./shard.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-peek-"));
const chunk = new Uint8Array(32).fill(7);
const puts = [
  { key: inodeKey(5), link: 0, chunks: [], value: new Uint8Array(100) },
  { key: regionKey(5, 0), link: 0, chunks: [chunk], value: new Uint8Array(100) },
];
let lastId = 0;

afterAll(() => rmSync(directory, { recursive: true }));

/** Opens the shard for one delta, and returns its summary from just before the close. */
async function change(path: string, parts: Partial<Delta>): Promise<ShardSummary> {
  const shard = new SqliteShard(path);
  const sizes = [{ id: chunk, bytes: 50_000, isCounted: true }];
  await shard.commit({ session: new Uint8Array(16).fill(1), delta: makeDelta(++lastId, parts), sizes });
  const summary = shard.summary();
  await shard.close();
  return summary;
}

test("a closed shard has the summary that it had while open, and gets no new file", async () => {
  const path = join(directory, "clean.db");
  const summary = await change(path, { puts });
  const files = readdirSync(directory);
  expect(summary.totals).toMatchObject({ usage: { inodes: 1, bytes: 200 }, sums: { countedBytes: 50_000 } });
  expect(peekShard(path)?.summary).toEqual(summary);
  expect(readdirSync(directory)).toEqual(files);
  expect(peekShard(path, { mark: summary.id, lastSeq: summary.seq })?.summary).toEqual(summary);
  expect(peekShard(path, { mark: summary.id, lastSeq: summary.seq + 1 })).toBeNull();
});

test("a shard must be opened if its journal is ahead, it has garbage, or it is corrupt", async () => {
  const [behind, loose, corrupt] = ["behind.db", "loose.db", "corrupt.db"].map((name) => join(directory, name));
  await change(behind, { puts });
  copyFileSync(behind, loose);
  await change(behind, { puts });
  copyFileSync(loose, behind);
  await change(loose, { deletes: [regionKey(5, 0)] });
  writeFileSync(corrupt, "x".repeat(8_192));
  expect([behind, loose, corrupt].map((path) => peekShard(path))).toEqual([null, null, null]);
});
