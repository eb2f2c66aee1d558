import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { ChunkIndex } from "#node/tenant/references/chunk-index.ts";
import { SqliteEngine } from "../sqlite/engine.ts";
import { corruptionOfCopy } from "../sqlite/scrub.ts";
import { makeDelta } from "../testing/deltas.ts";
import { connectImmutable, PAGE_BYTES } from "./database.ts";
import { unlessCorrupt } from "./errors.ts";

const IDS = Array.from({ length: 2_200 }, (_, i) => Buffer.from(Bun.SHA256.hash(`${i}`))).sort(Buffer.compare);
const directory = mkdtempSync(join(tmpdir(), "kiseki-order-"));
const path = join(directory, "t/namespaces/a/shard.db");
let intact: Buffer;
let pages: { pgoffset: number; pagetype: string }[];

beforeAll(async () => {
  const engine = new SqliteEngine(directory);
  const puts = [{ key: regionKey(2, 0), link: 0, chunks: IDS, value: new Uint8Array(1) }];
  const sizes = IDS.map((id) => ({ id, bytes: 1, isCounted: true }));
  await (await engine.open("t", "a")).commit({ session: new Uint8Array(16), delta: makeDelta(1, { puts }), sizes });
  await engine.close();
  intact = readFileSync(path);
  using db = connectImmutable(path);
  pages = db.query("SELECT pgoffset, pagetype FROM dbstat WHERE name = 'chunk_refs'").all();
});
afterAll(() => rmSync(directory, { recursive: true }));

/** Flips a bit in the first byte of a row's id, and asks for every chunk as garbage collection does. */
async function expectNoChunkHidden(id: Buffer, bit: number): Promise<void> {
  const file = Buffer.from(intact);
  for (const { pgoffset } of pages) {
    const page = file.subarray(pgoffset, pgoffset + PAGE_BYTES);
    for (let at = page.indexOf(id); at >= 0; at = page.indexOf(id)) page[at] ^= bit;
  }
  writeFileSync(path, file);
  expect(await corruptionOfCopy(path)).toMatchObject({ code: "damaged" });
  const [engine, index] = [new SqliteEngine(directory), new ChunkIndex(() => null)];
  await using _engine = { [Symbol.asyncDispose]: () => engine.close() };
  for (const name of ["a", "b"]) index.add(await engine.open("t", name));
  await index.refresh();
  const hidden = new Set(IDS);
  for await (const { shard, ids } of index.locate(IDS))
    for (const one of ids) if ((await unlessCorrupt(() => shard.holdsChunk(one, 0))) !== false) hidden.delete(one);
  expect(hidden.size).toBe(0);
  await expect(index.checkUnindexed(new AbortController().signal)).rejects.toThrow("out of order");
  index.close();
}

test.each([500, 512, 513, 1_024, 2_048])("[SPACE-14] a corrupt id in row %d hides no chunk", async (row) => {
  for (const bit of [0x80, 0x20, 0x10]) await expectNoChunkHidden(IDS[row - 1], bit);
});

test("[SPACE-14] a corrupt id in an inner page, which many searches pass, hides no chunk", async () => {
  const { pgoffset } = pages.find(({ pagetype }) => pagetype === "internal");
  const inner = IDS.filter((id) => intact.subarray(pgoffset, pgoffset + PAGE_BYTES).includes(id));
  const middle = inner.slice(-16, -8);
  expect(middle).toHaveLength(8);
  for (const id of middle) for (const bit of [0x80, 0x40]) await expectNoChunkHidden(id, bit);
});
