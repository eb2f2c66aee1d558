import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { newRoot } from "#client/fs/inodes/open-namespace.ts";
import { WHOLE_FILE_AT } from "#client/fs/records/composition.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { DataKind, Manifest, ManifestError, StageState } from "./manifest.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-decoded-"));
afterAll(() => rmSync(directory, { recursive: true }));

const [DIR, INO, BYTES] = [1, 7, 10];
const ENTRY = { cookie: 2 ** 51 + 1, name: "secret \xff name", number: INO, type: FileType.REGULAR, version: 3, tag: 5 };
const ATTRIBUTES = { ...newRoot("0123456789abcdef", { uid: 1, gid: 2 }), mode: FileType.REGULAR | 0o640, size: BYTES };
const REGION = new Uint8Array(WHOLE_FILE_AT + BYTES).fill(9);
let manifests = 0;

/** Returns the path of a complete manifest with one file. */
function create(): string {
  const path = join(directory, `${++manifests}`);
  const manifest = new Manifest(path, undefined, "next", { namespace: "default", path: "/", inNamespace: "/" });
  manifest.decoded?.entries.writer(DIR).put(ENTRY);
  manifest.decoded?.putAttributes(INO, 4, ATTRIBUTES);
  const place = manifest.decoded?.putInlineRegion(INO, 4, REGION);
  manifest.putInode({ ino: INO, version: 4, bytes: BYTES, kind: DataKind.inline, imageVersion: 4, generation: 1, ...place });
  manifest.complete("2026-01-01T00:00:00Z");
  manifest.close();
  return path;
}

function readAll(path: string): unknown[] {
  const manifest = new Manifest(path, undefined, "own");
  try {
    const [row] = manifest.inodes();
    const { decoded } = manifest;
    if (row === undefined || decoded === null) throw new Error("no decoded inode");
    return [
      decoded.entries.list(DIR, 0, 9),
      decoded.entries.find(DIR, ENTRY.name, ENTRY.cookie),
      decoded.attributes(row),
      decoded.inlineRegion(row),
    ];
  } finally {
    manifest.close();
  }
}

test("decoded records are read as they were written", () => {
  expect(readAll(create())).toMatchObject([[ENTRY], ENTRY, ATTRIBUTES, REGION]);
});

test.each([
  ...["cookie", "number", "type", "version", "tag"].map((column) => `entry SET ${column} = ${column} + 1`),
  "entry SET name = 'other'",
  "entry SET name = x'00'",
  "attributes SET ino = ino + 1",
  "attributes SET value = zeroblob(length(value))",
  "attributes SET value = 1",
  ...["version", "bytes", "inlineAt"].map((column) => `inode SET ${column} = ${column} + 1`),
  "inode SET inlineAt = 'text'",
])("[CACHE-5] a corrupt column is detected: %s", (change) => {
  const path = create();
  const db = new Database(path);
  db.run(`UPDATE ${change}`);
  db.close();
  expect(() => readAll(path)).toThrow(ManifestError);
});

test("the journal of a run stays until it is zeroized, and later journals have no plaintext", () => {
  const path = create();
  expect(readFileSync(`${path}-wal`).includes("secret")).toBe(true);
  rmSync(`${path}-wal`);
  const manifest = new Manifest(path, undefined, "own");
  expect(manifest.inode(INO)?.state).toBe(StageState.staged);
  manifest.setState(INO, StageState.left);
  const journal = readFileSync(`${path}-wal`);
  expect([journal.length > 0, journal.includes("secret")]).toEqual([true, false]);
  manifest.close();
  expect(existsSync(`${path}-wal`)).toBe(false);
});
