import { Database } from "bun:sqlite";
import { afterAll, afterEach, beforeAll, expect, spyOn, test } from "bun:test";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Delta } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import type { Shard } from "../engine.ts";
import { commandRequest } from "../history/commands.ts";
import { Journal, journalPaths } from "../journal/journal.ts";
import { ANY_BYTES, bump, hashOf, MANY, put, SESSION, textOf } from "../testing/conformance-fixture.ts";
import { makeDelta } from "../testing/deltas.ts";
import { SqliteEngine } from "./engine.ts";
import { SqliteShard } from "./shard.ts";

/** These fill several pages of each table. */
const FILES = 400;
const DIRECTORY = 1;
const FIRST = 10;
const LAST = FIRST + FILES - 1;
const CORRUPT = { code: "damaged" };
const READ_ONLY = { code: "damaged", message: expect.stringMatching(/^the namespace is read-only.*: page \d+ fails its checksum$/) };

const top = mkdtempSync(join(tmpdir(), "kiseki-bad-pages-"));
const [intact, work] = [join(top, "intact"), join(top, "work")];
const fileIn = (root: string): string => join(root, "t/namespaces/n/shard.db");
const file = fileIn(work);
const chunkOf = (ino: number) => Bun.SHA256.hash(`${ino}`) as Uint8Array;
const nameOf = (ino: number) => dentryKey(DIRECTORY, hashOf(ino));

let engine: SqliteEngine | null = null;
let reported: string[] = [];
let lastId = 0;
let snapshotId = 0;

async function open(root = work): Promise<Shard> {
  await engine?.close();
  reported = [];
  engine = new SqliteEngine(root, { onCorrupt: (_tenant, _namespace, found) => reported.push(String(found)) });
  return await engine.open("t", "n");
}

const commit = (shard: Shard, parts: Partial<Delta>) => shard.commit({ session: SESSION, delta: makeDelta(++lastId, parts) });

function creation(inos: number[]): Partial<Delta> {
  const puts = inos.flatMap((ino) => [
    put(nameOf(ino), "name", ino),
    put(inodeKey(ino), `attributes ${ino}`),
    put(regionKey(ino, 0), `content ${ino}`, 0, [chunkOf(ino)]),
  ]);
  return { puts, bumps: [bump(DIRECTORY, inos.length, inos[0])] };
}

beforeAll(async () => {
  const shard = await open(intact);
  await commit(shard, { puts: [put(inodeKey(DIRECTORY), "directory")] });
  await commit(shard, creation(Array.from({ length: FILES }, (_, i) => FIRST + i)));
  await shard.commit(commandRequest({ create: "before", token: 1 }));
  snapshotId = (await shard.snapshots())[0].id;
  await engine?.close();
});
afterEach(async () => {
  await engine?.close();
  engine = null;
});
afterAll(() => rmSync(top, { recursive: true }));

function copy(from: string, to: string): void {
  rmSync(to, { recursive: true, force: true });
  cpSync(from, to, { recursive: true });
}

/** Zeroes one leaf of a table in a fresh copy of the shard. @returns the page's number */
function corrupt(table: string, leaf: number, from = intact): number {
  copy(from, work);
  const content = readFileSync(file);
  using db = new Database(fileIn(intact), { readonly: true });
  const root = db.query<{ rootpage: number }, [string]>("SELECT rootpage FROM sqlite_schema WHERE name = ?").get(table)?.rootpage ?? 0;
  const page = leavesOf(content, root).at(leaf) as number;
  writeFileSync(file, content.fill(0, (page - 1) * PAGE_BYTES, page * PAGE_BYTES));
  return page;
}

/** See sqlite.org/fileformat.html, section 1.6. */
function leavesOf(content: Buffer, number: number): number[] {
  const page = content.subarray((number - 1) * PAGE_BYTES, number * PAGE_BYTES);
  if (page[0] > 5) return [number];
  const children = Array.from({ length: page.readUInt16BE(3) }, (_, i) => page.readUInt32BE(page.readUInt16BE(12 + 2 * i)));
  return [...children, page.readUInt32BE(8)].flatMap((child) => leavesOf(content, child));
}

async function verified(shard: Shard): Promise<{ lines: string[]; chunks: string[] }> {
  const chunks: string[] = [];
  const lines = await Array.fromAsync(shard.verify((id) => chunks.push(id.toHex())));
  return { lines, chunks: chunks.sort() };
}

const contentOf = async (shard: Pick<Shard, "get">, ino: number) => textOf((await shard.get([regionKey(ino, 0)]))?.[0]);
const listing = async (shard: Pick<Shard, "list">) => await shard.list(DIRECTORY, new Uint8Array(), MANY, ANY_BYTES, ANY_BYTES);
const journals = (path: string) => journalPaths(`${path}-journal`).map((journal) => Bun.hash(readFileSync(journal)));

test("[TRUST-8, TRUST-13] a read of a bad page fails and is reported with the file, and the other records stay readable and writable", async () => {
  const page = corrupt("records", 0);
  const shard = await open();
  await commit(shard, { puts: [put(inodeKey(LAST), "before")] });
  const forClients = `the namespace's database is corrupt: page ${page} fails its checksum`;
  await expect(contentOf(shard, FIRST)).rejects.toMatchObject({ ...CORRUPT, message: forClients });
  await expect(listing(shard)).rejects.toMatchObject({ ...CORRUPT, message: forClients });
  expect(reported[0]).toMatch(
    `${file}: page ${page} fails its checksum; restore it from a backup, or stop the node and run: kiseki serve --repair`,
  );
  // The failed read was in the open transaction, and the first write of this batch meets the page too.
  const batch = [FIRST, LAST].map((ino) => commit(shard, { puts: [put(regionKey(ino, 0), "after")] }));
  expect(await Promise.allSettled(batch)).toMatchObject([{ reason: CORRUPT }, { value: { ok: true } }]);
  const reopened = await open();
  expect([textOf((await reopened.get([inodeKey(LAST)]))?.[0]), await contentOf(reopened, LAST)]).toEqual(["before", "after"]);
});

test.each(["applied", "sessions", "chunk_refs", "loose_chunks", "chunk_sums", "drops", "purges", "snapshots"])(
  "[TRUST-8, TRUST-13] a bad page of %s keeps no live record from being read, and verify names it and finds all chunks",
  async (table) => {
    const page = corrupt(table, 0);
    const shard = await open();
    expect((await listing(shard)).entries.map(({ inode }) => textOf(inode?.region0))).toEqual(
      Array.from({ length: FILES }, (_, i) => `content ${FIRST + i}`),
    );
    const { lines, chunks } = await verified(shard);
    expect(lines[0]).toStartWith(`database: ${file}: page ${page} fails its checksum; `);
    expect(chunks).toHaveLength(FILES);
  },
);

test("[TRUST-8, TRUST-13] the records show that a chunk with its count on a bad page is referenced, but never that it is not", async () => {
  corrupt("chunk_refs", 0);
  const shard = await open();
  const held = await Promise.all(Array.from({ length: FILES }, (_, i) => shard.holdsChunk(chunkOf(FIRST + i), 0)));
  expect([held.every(Boolean), reported.length > 0]).toEqual([true, true]);
  await expect(shard.holdsChunk(new Uint8Array(32), 0)).rejects.toMatchObject(CORRUPT);
});

test("[TRUST-8, TRUST-13] a shard does not open if a bad page may hide a deferred delete", async () => {
  const dropping = join(top, "dropping");
  copy(intact, dropping);
  const before = await open(dropping);
  const chunks = Array.from({ length: 5_000 }, (_, i) => chunkOf(-i));
  await commit(before, { puts: [put(regionKey(FIRST, 1), "deleted", 0, chunks)] });
  await Promise.all([commit(before, { deletes: [regionKey(FIRST, 1)] }), engine?.close()]);
  corrupt("drops", 0, dropping);
  const shard = await open();
  expect(() => shard.get([regionKey(FIRST, 1)])).toThrow("fails its checksum");
});

test("[TRUST-8, TRUST-13] verify goes on behind bad pages of the records and of the counts", async () => {
  const first = join(top, "first");
  corrupt("records", 1);
  copy(work, first);
  corrupt("chunk_refs", 1, first);
  const { lines, chunks } = await verified(await open());
  expect(lines).toEqual([
    expect.stringContaining("and 1 more fail their checksums"),
    "database: some records cannot be read",
    "database: some counts of chunk references cannot be read",
  ]);
  // A chunk is lost only if both its record and its count are.
  expect(new Set(chunks).size).toBe(chunks.length);
  expect(chunks.length).toBeGreaterThan(FILES - 20);
});

test("[TRUST-8, TRUST-13] a write that meets a bad page after its acknowledgement makes the shard read-only, and stays readable", async () => {
  const page = corrupt("records", -1);
  let shard = await open();
  const outcome = await commit(shard, creation([LAST + 1]));
  for (const isRestarted of [false, true]) {
    if (isRestarted) shard = await open();
    expect([await contentOf(shard, FIRST), await contentOf(shard, LAST + 1)]).toEqual([`content ${FIRST}`, `content ${LAST + 1}`]);
    expect(reported.at(-1)).toMatch(`${file}: the namespace is read-only, because its database is corrupt: page ${page} fails`);
    const before = journals(file);
    using replays = spyOn(Journal.prototype, "entriesAfter");
    // The clock would allow a retry on a slow machine.
    using _clock = spyOn(performance, "now").mockReturnValue(0);
    await expect(commit(shard, { puts: [put(inodeKey(FIRST), "refused")] })).rejects.toMatchObject(READ_ONLY);
    await expect(shard.copyTo(join(top, "copy.db"))).rejects.toMatchObject(READ_ONLY);
    await expect(contentOf(shard, LAST)).rejects.toMatchObject(CORRUPT);
    expect(await shard.holdsChunk(chunkOf(LAST + 1), 0)).toBe(true);
    expect(await shard.referencedChunks(chunkOf(LAST + 1)[0])).toContainEqual(new Uint8Array(chunkOf(LAST + 1)));
    expect(() => shard.chunkRange(new Uint8Array(), null, MANY)).toThrow("read-only");
    expect([outcome, replays.mock.calls.length, journals(file)]).toMatchObject([{ seq: (await shard.state()).seq }, 0, before]);
  }
  const { lines, chunks } = await verified(shard);
  expect(lines).toContainEqual(expect.stringContaining("1 changes are only in its journal"));
  expect(chunks).toHaveLength(FILES + 1);

  const frozen = join(top, "frozen");
  const { thaw } = await (engine as SqliteEngine).freeze(frozen);
  expect([journals(fileIn(frozen)), thaw()]).toEqual([journals(file), true]);
  await engine?.close();
  // A caller that takes the closed file for the whole shard must not get that far.
  expect(() => new SqliteShard(file)).toThrow(`${file}: the namespace is read-only`);
  const reader = SqliteShard.openForReading(file);
  await reader.close();
  expect(reader.isUncommitted).toBe(true);

  const content = readFileSync(file);
  readFileSync(fileIn(intact)).copy(content, (page - 1) * PAGE_BYTES, (page - 1) * PAGE_BYTES, page * PAGE_BYTES);
  writeFileSync(file, content);
  shard = await open();
  expect([await contentOf(shard, LAST + 1), (await verified(shard)).lines]).toEqual([`content ${LAST + 1}`, []]);
});

/** Leaves the changes in the journal of a copy, as a killed node does. The shard that it returns has applied them. */
async function killedAfter(changes: (shard: Shard) => Promise<unknown>[]): Promise<{ killed: string; applied: Shard }> {
  const [running, killed] = [join(top, "running"), join(top, "killed")];
  copy(intact, running);
  const applied = await open(running);
  await Promise.all(changes(applied));
  copy(running, killed);
  return { killed, applied };
}

test("[TRUST-8, TRUST-13] every read of a read-only shard shows the deltas of its journal, and a snapshot does not", async () => {
  const append = (ino: number) => ({ puts: [{ ...put(regionKey(ino, 0), " and more"), isAppend: true }] });
  const removal = (ino: number) => ({ deletePrefixes: [inodePrefix(ino)], deletes: [nameOf(ino)], bumps: [bump(DIRECTORY, -1, 7)] });
  const deltas = [
    creation([5, 6, 7, LAST + 1]),
    ...[FIRST, FIRST, 5].map(append),
    { bumps: [bump(FIRST + 1, 1), bump(FIRST + 2, 1)] },
    ...[6, ...Array.from({ length: 40 }, (_, i) => FIRST + 1 + i)].map(removal),
    { deletePrefixes: [inodePrefix(FIRST + 2)], puts: [put(inodeKey(FIRST + 2), "again")], bumps: [bump(FIRST + 2, 3, 9)] },
  ];
  const everything = async (shard: Shard) => [
    await listing(shard),
    await shard.list(DIRECTORY, hashOf(5), 3, ANY_BYTES, null),
    await shard.range(new Uint8Array(), null, 10 * MANY, ANY_BYTES),
    await shard.range(inodePrefix(6), inodePrefix(FIRST + 3), MANY, ANY_BYTES),
    await Promise.all([6, FIRST, FIRST + 1, FIRST + 2].map((ino) => shard.inode(ino, ANY_BYTES))),
    await shard.inSnapshot(snapshotId, listing),
    (await shard.state()).seq,
  ];
  const { killed, applied } = await killedAfter((shard) => deltas.map((parts) => commit(shard, parts)));
  const expected = await everything(applied);
  corrupt("applied", 0, killed);
  const shard = await open();
  expect(await everything(shard)).toEqual(expected);
  await expect(commit(shard, {})).rejects.toMatchObject(READ_ONLY);
});

test("[TRUST-9] a backup's snapshot has the journal of a database that does not open, whose error names the file", async () => {
  const { killed } = await killedAfter((shard) => [commit(shard, creation([LAST + 1]))]);
  corrupt("records", 0, killed);
  writeFileSync(file, "");
  expect(() => new SqliteShard(file)).toThrow(`${file}: the database is empty or missing; restore it from a backup`);
  await open();
  const frozen = join(top, "unopened");
  const { files } = await (engine as SqliteEngine).freeze(frozen);
  expect(files).toEqual([{ file: "t/namespaces/n/shard.db", walBytes: readFileSync(`${file}-wal`).length }]);
  expect(journals(fileIn(frozen))).toEqual(journals(file));
});
