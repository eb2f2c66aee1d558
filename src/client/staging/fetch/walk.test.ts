import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { newRoot } from "#client/fs/inodes/open-namespace.ts";
import { FileType, type InodeAttributes } from "#client/fs/records/inode-record.ts";
import type { Counters, InodeBundle, ListEntry } from "#common/protocol/messages.ts";
import type { Canonical } from "../canonical/canonical.ts";
import { Manifest } from "../manifest/manifest.ts";
import { Walk } from "./walk.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-walk-"));
let manifests = 0;
afterAll(() => rmSync(directory, { recursive: true }));

/** Each directory's file count and subdirectories, by inode number. Numbers from 1,000,000 up are empty files. */
type Tree = Record<number, { files: number; directories: number[] }>;

const FIRST_FILE = 1_000_000;
const PAGE = 1_024;

/** A fake node with this tree. Its records hold only the file type. */
function canonicalOf(tree: Tree): Canonical {
  const attributes = (ino: number): InodeAttributes => ({
    ...newRoot("0123456789abcdef", { uid: 0, gid: 0 }),
    mode: ino >= FIRST_FILE ? FileType.REGULAR : FileType.DIRECTORY,
  });
  const countersOf = (ino: number): Counters | null => {
    const found = tree[ino];
    if (found === undefined) return null;
    const { files, directories } = found;
    return { links: directories.length, entries: files + directories.length, mtimeSec: 0, mtimeNsec: 0, bumps: 1 };
  };
  const bundle = (ino: number): InodeBundle => ({
    ino,
    attr: { version: 1, link: 0, value: new Uint8Array() },
    counters: countersOf(ino),
    region0: null,
    leased: false,
  });
  const fake = {
    namespace: "default",
    inode: async (ino: number) => bundle(ino),
    attributes,
    rootAttributes: () => attributes(1),
    entry: (_dir: unknown, _key: unknown, dentry: { link: number }) => ({ name: "x", attributes: attributes(dentry.link) }),
    list: async (dir: number, after: Uint8Array) => {
      const { files, directories } = tree[dir] ?? { files: 0, directories: [] };
      const start = after.length === 0 ? 0 : Buffer.from(after).readUInt32BE(0) + 1;
      const count = files + directories.length;
      const entries: ListEntry[] = [];
      for (let i = start; i < Math.min(count, start + PAGE); i++) {
        const hash = new Uint8Array(16);
        new DataView(hash.buffer).setUint32(0, i);
        const ino = directories[i] ?? FIRST_FILE * (1 + dir) + i;
        entries.push({ hash, dentry: { version: 1, link: ino, value: new Uint8Array() }, inode: bundle(ino) });
      }
      return { entries, more: start + PAGE < count, counters: countersOf(dir), dirLeased: false };
    },
  };
  return fake as unknown as Canonical;
}

async function walk(tree: Tree, canonical = canonicalOf(tree)): Promise<{ walk: Walk; manifest: Manifest }> {
  const manifest = new Manifest(join(directory, `${++manifests}.next`), undefined, "next", {
    namespace: "default",
    path: "/",
    inNamespace: "/",
  });
  const instance = new Walk({
    canonical,
    manifest,
    previous: null,
    signal: new AbortController().signal,
    beforePage: async () => {},
    onFound: () => {},
  });
  try {
    await instance.run();
    return { walk: instance, manifest };
  } finally {
    manifest.close();
  }
}

test("finds every file in every directory, large and small", async () => {
  const { walk: done } = await walk({
    1: { files: 3_000, directories: [2, 3] },
    2: { files: 1, directories: [4] },
    3: { files: 0, directories: [] },
    4: { files: 5, directories: [] },
  });
  expect(done.found).toMatchObject({ files: 3_006, filesDone: 3_006, bytes: 0 });
});

test("files that are listed without content are fetched together across directories, and in halves if a response is too large", async () => {
  const RESPONSE_FILES_MAX = 200;
  const tree: Tree = { 1: { files: 200, directories: [2] }, 2: { files: 100, directories: [] } };
  const empty = canonicalOf(tree);
  const attr = { version: 1, link: 0, value: new Uint8Array() };
  // The files are holes, which have no region.
  const attributes = (ino: number): InodeAttributes => ({ ...empty.attributes(ino, attr), size: ino >= FIRST_FILE ? 1 : 0 });
  const asked: number[] = [];
  const sparse = {
    ...empty,
    attributes,
    entry: (_dir: unknown, _key: unknown, { link }: { link: number }) => ({ name: "x", attributes: attributes(link) }),
    firstRegions: async (inos: readonly number[]) => {
      asked.push(inos.length);
      return inos.length > RESPONSE_FILES_MAX ? null : inos.map((ino) => ({ ino, attr, region0: null }));
    },
  };
  expect((await walk(tree, sparse as unknown as Canonical)).walk.found).toMatchObject({ files: 300, filesDone: 300 });
  expect(asked).toEqual([300, 150, 150]);
});

test("[STAGE-5] the number of files has no limit", async () => {
  const many: Tree = { 1: { files: 60_000, directories: [2] }, 2: { files: 40_001, directories: [] } };
  expect((await walk(many)).walk.found.files).toBe(100_001);
});

test("[STAGE-5] neither depth nor width has a limit", async () => {
  const COUNT = 1_000;
  const chain: Tree = Object.fromEntries(
    Array.from({ length: COUNT }, (_, i) => [i + 1, { files: 1, directories: i + 1 < COUNT ? [i + 2] : [] }]),
  );
  expect((await walk(chain)).walk.found.files).toBe(COUNT);
  const children = Array.from({ length: COUNT }, (_, i) => i + 2);
  const wide: Tree = Object.fromEntries(children.map((ino) => [ino, { files: 1, directories: [] }]));
  expect((await walk({ ...wide, 1: { files: 0, directories: children } })).walk.found.files).toBe(COUNT);
});
