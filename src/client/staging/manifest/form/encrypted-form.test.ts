import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { newPoolKey } from "#client/cache/pool/pool-key.ts";
import { newRoot } from "#client/fs/inodes/open-namespace.ts";
import { WHOLE_FILE_AT } from "#client/fs/records/composition.ts";
import { dentryKey, dentryPrefix, inodeKey, inodePrefix, regionKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { datasetId } from "../dataset-id.ts";
import { DataKind, Manifest, ManifestError, StageState } from "../manifest.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-manifest-"));
afterAll(() => rmSync(directory, { recursive: true }));

const KEY = newPoolKey();
const NAME = { namespace: "default", path: "/SECRET-path", inNamespace: "/SECRET-path" };
const [DIR, EMPTY, ABOVE] = [2, 3, 1];
const FILES = [10, 20, 30];
const CONTENT_BYTES = 40;
const ATTRIBUTES = newRoot("0123456789abcdef", { uid: 1, gid: 2 });
const COUNTERS = { links: 1, entries: 3, mtimeSec: 5, mtimeNsec: 6, bumps: 7 };
const hashOf = (n: number): Uint8Array => new Uint8Array(16).fill(n);
const recordOf = (link: number) => ({ version: 4, link, value: Buffer.from(`SECRET-record ${link}`) });
let manifests = 0;

function fill(manifest: Manifest): void {
  const { records, decoded } = manifest;
  for (const dir of [DIR, EMPTY]) {
    const [dentries, entries] = [records.writer(dentryPrefix(dir)), decoded?.entries.writer(dir)];
    for (const ino of dir === DIR ? FILES : []) {
      dentries.put({ key: dentryKey(dir, hashOf(ino)), record: recordOf(ino) });
      // Enough for several pages.
      for (let cookie = ino; cookie < ino + 10; cookie++)
        entries?.put({ cookie, name: `SECRET-name \xff${cookie}`, number: ino, type: 8, version: 4, tag: 5 });
    }
    dentries.end();
    entries?.end();
    manifest.counters.put(dir, { ...COUNTERS, bumps: dir });
  }
  for (const ino of FILES) {
    const writer = records.writer(inodePrefix(ino));
    for (const key of [inodeKey(ino), regionKey(ino, 0), regionKey(ino, 300)]) writer.put({ key, record: recordOf(key.length + ino) });
    writer.end();
    const attributes = decoded?.putAttributes(ino, 4, { ...ATTRIBUTES, uid: ino, target: "SECRET-target" });
    const place = decoded?.putInlineRegion(ino, 4, Buffer.alloc(WHOLE_FILE_AT + CONTENT_BYTES, `SECRET-content ${ino} `));
    const row = { ino, version: 4, bytes: CONTENT_BYTES, kind: DataKind.inline, imageVersion: 4, generation: 1.5, ...place, ...attributes };
    manifest.putInode(row);
    manifest.wholeChunks?.put(row, new Uint8Array(32).fill(ino));
  }
  manifest.ancestors.putDirectory({ ino: ABOVE, attr: recordOf(0), counters: COUNTERS, region0: null, leased: false });
  manifest.queue.add("link", { ino: DIR, target: "SECRET-queue", path: "/SECRET-queue" });
}

function create(key: Uint8Array | undefined): string {
  const path = join(directory, `${++manifests}`);
  const manifest = new Manifest(path, key, "next", NAME);
  fill(manifest);
  manifest.complete("2026-01-01T00:00:00Z");
  manifest.close();
  return path;
}

/** The result of a read that sends its caller to the node. */
const MISS = "miss";

function readsOfFile(manifest: Manifest, ino: number): (() => unknown)[] {
  const { records, decoded, wholeChunks } = manifest;
  const withRow = (read: (row: NonNullable<ReturnType<Manifest["inode"]>>) => unknown) => () => {
    const row = manifest.inode(ino);
    return (row && read(row)) ?? MISS;
  };
  return [
    ...[ino - 1, ino, ino + 1].map((n) => () => records.get(dentryKey(DIR, hashOf(n)))),
    ...[0, 1, 300, 301].map((region) => () => records.get(regionKey(ino, region))),
    () => records.list(DIR, hashOf(ino), 1, 1_000),
    () => [...records.all(regionPrefix(ino))],
    () => [...records.all(inodePrefix(ino))],
    () => decoded?.entries.list(DIR, ino, 1).map(({ name }) => name),
    () => decoded?.entries.find(DIR, `SECRET-name \xff${ino}`, ino)?.number ?? MISS,
    withRow((row) => [row.state, row.generation, decoded?.attributes(row), decoded?.inlineRegion(row)?.toHex()]),
    withRow((row) => wholeChunks?.idOf(row)),
    () => {
      const place = manifest.inlinePlaces === null ? manifest.inode(ino) : manifest.inlinePlaces.find(ino);
      return (place && decoded?.inlineRegion(place)?.toHex()) ?? MISS;
    },
  ];
}

function readAll(path: string, key: Uint8Array | undefined): unknown[] {
  const manifest = new Manifest(path, key, "own");
  const reads = [
    ...FILES.flatMap((ino) => readsOfFile(manifest, ino)),
    ...[DIR, EMPTY].flatMap((dir) => [
      () => manifest.records.list(dir, new Uint8Array(), 9, 1_000),
      () => manifest.decoded?.entries.list(dir, 0, 99).map(({ name, number }) => [name, number]),
      () => manifest.counters.of(dir),
    ]),
    () => manifest.ancestors.record(inodeKey(ABOVE)) ?? MISS,
    () => manifest.ancestors.counters.of(ABOVE),
  ];
  const results = reads.map((read) => {
    try {
      return read();
    } catch (error) {
      if (error instanceof ManifestError) return MISS;
      throw error;
    }
  });
  manifest.close();
  return results;
}

const EXPECTED = readAll(create(undefined), undefined);

function expectOnlyMisses(path: string, why: string): void {
  const results = readAll(path, KEY);
  expect(results, why).toContain(MISS);
  expect(
    results.map((result, i) => (result === MISS ? EXPECTED[i] : result)),
    why,
  ).toEqual(EXPECTED);
}

test("both forms read alike, and only the unencrypted one has plaintext in its files", () => {
  const secretsIn = (path: string): string[] => {
    const text = ["", "-wal", "-inline"].map((suffix) => readFileSync(path + suffix, "latin1")).join();
    return ["path", "record", "name", "target", "content", "queue"].filter((kind) => text.includes(`SECRET-${kind}`));
  };
  const path = create(KEY);
  expect(secretsIn(create(undefined))).toHaveLength(6);
  expect(secretsIn(path)).toEqual([]);
  expect(EXPECTED).not.toContain(MISS);
  expect(readAll(path, KEY)).toEqual(EXPECTED);
});

test("a manifest opens only with its pool's key, which also hides its dataset's id", () => {
  expect(() => readAll(create(KEY), newPoolKey())).toThrow("a row of the table meta is corrupt");
  expect(() => readAll(create(KEY), undefined)).toThrow("stage it again");
  expect(() => readAll(create(undefined), KEY)).toThrow("no such table: salt");
  expect(new Set([KEY, newPoolKey(), undefined].map((key) => datasetId(NAME, key))).size).toBe(3);
});

test.each([
  ["record", "key"],
  ["entry", "cookie"],
  ["above", "key"],
  ...["inode", "folder", "above_folder", "whole"].map((table) => [table, "ino"]),
])("[CACHE-5] a row of %s that is changed, moved, replayed or deleted is a miss, never another result", (table, key) => {
  const [intact, earlier] = [create(KEY), create(KEY)];
  const value = table === "whole" ? "mac" : "encrypted";
  const valuesIn = (path: string): Uint8Array[] => {
    using db = new Database(path);
    return db.query(`SELECT ${value} FROM ${table}`).values().flat() as Uint8Array[];
  };
  const [values, replayed] = [valuesIn(intact), valuesIn(earlier)];
  expect(values.length).toBeGreaterThan(0);
  for (const [i, own] of values.entries()) {
    const others = [own.with(15, (own[15] ?? 0) ^ 1), own.subarray(0, 9), replayed[i], values[i + 1]].filter(
      (other) => other !== undefined,
    );
    const updates = [...others.map((other) => `${value} = x'${other.toHex()}'`), `${value} = 1`, `${key} = ${key} - 5`];
    for (const change of [`DELETE FROM ${table}`, ...updates.map((update) => `UPDATE ${table} SET ${update}`)]) {
      const path = join(directory, `${++manifests}`);
      for (const suffix of ["", "-inline"]) copyFileSync(intact + suffix, path + suffix);
      const db = new Database(path);
      db.run(`PRAGMA synchronous = OFF; ${change} WHERE ${value} = x'${own.toHex()}'`);
      db.close();
      expectOnlyMisses(path, `row ${i}: ${change}`);
    }
  }
});

test("[CACHE-5] the content of small files that have swapped places is a miss", () => {
  const path = create(KEY);
  const content = readFileSync(`${path}-inline`);
  const each = content.length / FILES.length;
  writeFileSync(`${path}-inline`, Buffer.concat([content.subarray(each), content.subarray(0, each)]));
  expectOnlyMisses(path, "rotated");
});

test.each([
  "inlineAt = (SELECT inlineAt FROM inline WHERE ino = 20)",
  "inlineAt = -2",
  "version = 5",
  "version = zeroblob(999)",
  "bytes = bytes - 1",
  "bytes = -99",
  "bytes = 4e9",
  "bytes = 'many'",
])("[CACHE-5] a small file whose place has %s is a miss", (change) => {
  const path = create(KEY);
  const db = new Database(path);
  db.run(`UPDATE inline SET ${change} WHERE ino = 10`);
  db.close();
  expectOnlyMisses(path, change);
});

test("a small file that is changed or deleted loses its place", () => {
  const manifest = new Manifest(create(KEY), KEY, "own");
  manifest.setState(10, StageState.left);
  manifest.deleteInode(20);
  expect(FILES.filter((ino) => manifest.inlinePlaces?.find(ino) !== null)).toEqual([30]);
  manifest.close();
});

test("a row that is written again after reopening gets a new nonce", () => {
  const path = create(KEY);
  const nonces = [1, 2, 3].map(() => {
    const manifest = new Manifest(path, KEY, "own");
    manifest.setState(10, StageState.left);
    expect(manifest.inode(10)).toMatchObject({ state: StageState.left, bytes: CONTENT_BYTES });
    manifest.close();
    using db = new Database(path);
    return db.query("SELECT hex(substr(encrypted, 1, 12)) FROM inode WHERE ino = 10").values().join();
  });
  expect(new Set(nonces).size).toBe(3);
});
