import { afterAll, beforeAll, expect, test } from "bun:test";
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import type { Put, StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodeOfKey, inodePrefix, isAttrKey, regionKey } from "#common/protocol/model/record-keys.ts";
import { badPagesOf } from "#common/sqlite/database-files.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import type { ShardReader } from "#node/metadata/engine.ts";
import { commandRequest } from "#node/metadata/history/commands.ts";
import { storedOrigin } from "#node/metadata/history/creators.ts";
import { makeShard } from "#node/metadata/sqlite/create-shard.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import { newMark } from "#node/metadata/tables/journal-mark.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { Chance, SEED } from "#test/random/settings.ts";
import { IS_LONG } from "#test/support/long.ts";
import { repairDataDirectory } from "./repair.ts";
import { FAULTS, type Fault, inject, pageOf, pagesByKind } from "./testing/faults.ts";

const root = mkdtempSync(join(tmpdir(), "kiseki-repair-"));
const work = join(root, "work");
const shardIn = (directory: string): string => join(directory, "tenants/acme/namespaces/p/shard.db");
const path = shardIn(work);
const SESSION = new Uint8Array(16).fill(7);
const DIRECTORIES = 4;

/** The records by their keys in hexadecimal. */
type Model = Map<string, Put>;
interface Image {
  readonly directory: string;
  readonly live: Model;
  readonly seq: number;
  readonly highestIno: number;
}
const images = {} as Record<"earlier" | "stopped" | "killed", Image>;
let snapshot: Model;
let snapshotSeq: number;
let firstStart: Uint8Array;

beforeAll(async () => {
  const chance = new Chance(SEED);
  const bytes = (length: number): Uint8Array => Uint8Array.from({ length }, () => chance.below(256));
  const source = join(root, "source");
  mkdirSync(dirname(shardIn(source)), { recursive: true });
  const database = new NodeDatabase(join(source, "node.db"));
  firstStart = database.start.id;
  database.close();
  // With an odd seed, the database has no pointer map, like those from before release 0.6.0.
  if (SEED % 2 === 0) await makeShard(shardIn(source), newMark());
  let shard = new SqliteShard(shardIn(source));
  const live: Model = new Map();
  const names = new Map<number, Uint8Array>();
  const shared = bytes(32);
  let id = 0;
  let highestIno = 0;
  const commit = (parts: Parameters<typeof makeDelta>[1], durable = false): Promise<unknown> => {
    for (const put of parts?.puts ?? []) {
      const old = put.isAppend ? live.get(put.key.toHex()) : undefined;
      const stored = old === undefined ? put : { ...old, value: Buffer.concat([old.value, put.value]) };
      live.set(put.key.toHex(), stored);
    }
    return shard.commit({ session: SESSION, delta: makeDelta(++id, { ...parts, durable }) });
  };
  const content = (ino: number): Put[] => [
    { key: inodeKey(ino), link: 0, chunks: [], value: bytes(90) },
    {
      key: regionKey(ino, 0),
      link: 0,
      chunks: [shared, ...Array.from({ length: ino % 40 === 0 ? 150 : 1 }, () => bytes(32))],
      value: bytes(ino % 20 === 0 ? 6_000 : 120),
    },
  ];
  const bump = (ino: number, entries: number) => [{ ino, links: 0, entries, mtimeSec: id, mtimeNsec: 0 }];
  const change = async (added: number, changed: number): Promise<void> => {
    const commits: Promise<unknown>[] = [];
    const { first } = await shard.grantInos(added + DIRECTORIES);
    for (let ino = first + DIRECTORIES; ino < first + DIRECTORIES + added; ino++) {
      const key = dentryKey(1 + (ino % DIRECTORIES), bytes(16));
      names.set(ino, key);
      highestIno = ino;
      commits.push(commit({ puts: [...content(ino), { key, link: ino, chunks: [], value: bytes(50) }], bumps: bump(inodeOfKey(key), 1) }));
    }
    for (let i = 0; i < changed; i++) {
      const [ino, key] = chance.pick([...names]);
      if (i % 3 === 0) commits.push(commit({ puts: content(ino) }));
      if (i % 3 === 1) commits.push(commit({ puts: [{ key: regionKey(ino, 0), link: 0, chunks: [], value: bytes(9), isAppend: true }] }));
      if (i % 3 !== 2) continue;
      names.delete(ino);
      for (const gone of [key, inodeKey(ino), regionKey(ino, 0)]) live.delete(gone.toHex());
      commits.push(commit({ deletes: [key], deletePrefixes: [inodePrefix(ino)], bumps: bump(inodeOfKey(key), -1) }));
    }
    await Promise.all(commits);
  };
  const save = (name: keyof typeof images, seq: number): void => {
    images[name] = { directory: join(root, name), live: new Map(live), seq, highestIno };
    cpSync(source, images[name].directory, { recursive: true });
  };
  const stop = async (name: keyof typeof images): Promise<void> => {
    const { seq } = shard.state();
    await shard.close();
    save(name, seq);
    shard = new SqliteShard(shardIn(source));
  };
  await commit({ puts: Array.from({ length: DIRECTORIES }, (_, i) => content(1 + i)[0] as Put) });
  await change(120, 0);
  snapshot = new Map(live);
  await shard.commit(commandRequest({ create: "first", token: 1 }));
  await shard.commit(commandRequest({ hold: (await shard.snapshots())[0]?.id ?? 0, tag: "kept", isHeld: true }));
  await shard.commit(commandRequest(storedOrigin({ name: "second", token: 2, creator: { serial: "4a", label: "alice" } })));
  snapshotSeq = (await shard.snapshots())[0]?.seq ?? 0;
  await change(20, 60);
  await stop("earlier");
  await change(40, 120);
  // This leaves free pages that still have rows.
  const filler = Array.from({ length: 200 }, (_, i) => ({ key: regionKey(highestIno + 1, i), link: 0, chunks: [], value: bytes(200) }));
  await shard.commit({ session: SESSION, delta: makeDelta(++id, { puts: filler }) });
  await shard.grantInos(2 ** 19);
  await commit({ deletePrefixes: [inodePrefix(highestIno + 1)] });
  await stop("stopped");
  await change(3, 3);
  // The reservation of inode numbers commits the deltas so far to the WAL. The later ones are only in the journal.
  await shard.grantInos(2 ** 19);
  await change(3, 30);
  await commit({}, true);
  save("killed", shard.state().seq);
  await shard.close();
});
afterAll(() => rmSync(root, { recursive: true }));

function load({ directory }: Image): void {
  rmSync(work, { recursive: true, force: true });
  cpSync(directory, work, { recursive: true });
}

async function repair(): Promise<{ text: string; failed: number; repaired: number }> {
  const lines: string[] = [];
  const report = await repairDataDirectory(work, (line) => lines.push(line.replace(`${path}: `, "")));
  return { text: lines.join("\n"), ...report };
}

async function recordsOf(reader: ShardReader): Promise<Map<string, StoredRecord>> {
  const { records } = await reader.range(Uint8Array.of(0), Uint8Array.of(0xff), 10_000, 2 ** 30);
  expect(new Set(records.map(({ key }) => key.toHex())).size).toBe(records.length);
  return new Map(records.map(({ key, record }) => [key.toHex(), record]));
}

/** Returns the differences from the model, and fails for one that the command has not reported. */
function compare(found: Map<string, StoredRecord>, model: Model, text: string, isSnapshot: boolean): number {
  const isListed = (title: string, key: string): boolean =>
    [...text.matchAll(new RegExp(`^${title}${isSnapshot ? "(?: in snapshots)?" : ""}: .*of inode (.*)`, "gm"))].some(
      ([, inodes = ""]) => inodes.endsWith("more") || inodes.split(", ").includes(String(inodeOfKey(Uint8Array.fromHex(key)))),
    );
  const differing = [...new Set([...found.keys(), ...model.keys()])].filter((key) => {
    const [record, wanted] = [found.get(key), model.get(key)];
    return record === undefined || wanted === undefined || record.link !== wanted.link || Buffer.compare(record.value, wanted.value) !== 0;
  });
  const unreported = differing.filter((key) => {
    const record = found.get(key);
    // Lost attributes are not stored if their name is lost too.
    if (record === undefined && isAttrKey(Uint8Array.fromHex(key)) && isListed("lost", key)) return false;
    if (record?.value.length === 0) return !isListed("lost", key);
    if (record === undefined)
      return !text.includes("whose keys are unknown") && !(isSnapshot && isListed("(?:lost|possibly outdated)", key));
    return !isListed("possibly outdated", key);
  });
  expect(unreported).toEqual([]);
  return differing.length;
}

/** Compares the repaired shard with its image, and uses it. Returns the number of records that differ. */
async function examine(image: Image, text: string): Promise<number> {
  const shard = new SqliteShard(path);
  try {
    const found = await recordsOf(shard);
    let differences = compare(found, image.live, text, false);
    const [first, second] = await shard.snapshots();
    if (!text.includes("snapshots may be lost")) expect([first?.name, second?.creator?.label]).toEqual(["first", "alice"]);
    if (first !== undefined && !text.includes("holds of snapshots") && !text.includes("snapshots may be"))
      expect(first.holds).toEqual(["kept"]);
    if (first?.seq === snapshotSeq) differences += compare(await shard.inSnapshot(first.id, recordsOf), snapshot, text, true);
    const needed = [...found].flatMap(([key, { value }]) => {
      const wanted = image.live.get(key);
      return wanted !== undefined && Buffer.compare(value, wanted.value) === 0 ? wanted.chunks : [];
    });
    expect(needed.filter((chunk) => !shard.holdsChunk(chunk, 0))).toEqual([]);
    const problems = await Array.fromAsync(shard.verify(() => {}));
    expect(problems.filter((line) => !line.endsWith("checksum mismatch"))).toEqual([]);
    if (differences === 0 && !text.includes("lost")) {
      expect(problems).toEqual([]);
      const { entries, counters } = await shard.list(1, new Uint8Array(), 1_000, 2 ** 30, null);
      expect(counters.entries).toBe(entries.length);
    }
    expect(shard.usage().inodes).toBe([...found.keys()].filter((key) => /^01.{16}00$/.test(key)).length);
    expect((await shard.grantInos(1)).first).toBeGreaterThan(image.highestIno);
    const deletes = [...found.keys()].map((key) => Uint8Array.fromHex(key));
    const outcome = await shard.commit({ session: new Uint8Array(16).fill(8), delta: makeDelta(1, { deletes }) });
    expect(outcome.ok && !outcome.replayed && outcome.seq > image.seq).toBe(true);
    expect((await recordsOf(shard)).size).toBe(0);
    return differences;
  } finally {
    await shard.close();
  }
}

async function injectAndRepair(image: Image, kind: string, fault: Fault, pages: readonly number[], chance: Chance): Promise<void> {
  load(image);
  const earlier = readFileSync(shardIn(images.earlier.directory));
  const current = readFileSync(path);
  const changed = pages.filter((page) => !pageOf(earlier, page).equals(pageOf(current, page)));
  const page = chance.pick(fault === "stale" && changed.length > 0 ? changed : pages);
  inject(path, fault, page, chance, earlier);
  const before = readFileSync(path);
  const { text, failed } = await repair();
  try {
    if (failed > 0) {
      expect((kind.startsWith("sqlite_schema") && SEED % 2 === 1) || fault === "cut").toBe(true);
      expect(text).toMatch(/not repaired: (its schema is lost|the file is empty); restore the namespace from a backup/);
      if (image !== images.killed) expect(readFileSync(path).equals(before)).toBe(true);
      return;
    }
    expect(await badPagesOf(path)).toEqual([]);
    const differences = await examine(image, text);
    if (fault === "flip" || (fault !== "cut" && !/^(records|history) (leaf|overflow)|^snapshots/.test(kind))) expect(differences).toBe(0);
  } catch (error) {
    throw new Error(`${fault} in page ${page} (${kind}) of ${image.directory}, seed ${SEED}:\n${text}\n${error}`, { cause: error });
  }
}

test.each(["stopped", "killed"] as const)(
  "[CHECK-3, CHECK-4] a fault in any kind of page of a %s node's shard costs only what the repair reports",
  async (name) => {
    const chance = new Chance(SEED);
    const kinds = [...pagesByKind(shardIn(images.stopped.directory))];
    expect(kinds.map(([kind]) => kind)).toEqual(expect.arrayContaining(["records internal", "history overflow", "free"]));
    const cases = kinds.flatMap(([kind, pages]) => FAULTS.map((fault) => ({ kind, pages, fault })));
    const usual = cases.filter(({ kind, fault }) => /^(records|meta)/.test(kind) && fault === (name === "killed" ? "zero" : "stale"));
    const chosen = IS_LONG ? cases : [...usual, ...Array.from({ length: 4 }, () => chance.pick(cases))];
    for (const { kind, pages, fault } of chosen) await injectAndRepair(images[name], kind, fault, pages, chance);
  },
  1_800_000,
);

test("[CHECK-3, CHECK-4] an intact shard stays as it is, with or without its sums", async () => {
  for (const hasSums of [true, false]) {
    load(images.stopped);
    if (!hasSums) rmSync(`${path}-sums`);
    expect(await repair()).toMatchObject({ text: "", repaired: 0, failed: 0 });
    expect(readFileSync(path).equals(readFileSync(shardIn(images.stopped.directory)))).toBe(true);
  }
});

test("[CHECK-3, CHECK-4] outdated sums cost no record, and mounts then revalidate their caches", async () => {
  load(images.stopped);
  const sums = readFileSync(`${path}-sums`);
  readFileSync(`${shardIn(images.earlier.directory)}-sums`).copy(sums);
  writeFileSync(`${path}-sums`, sums);
  const { text } = await repair();
  expect(text).not.toMatch(/^lost|keys are unknown/m);
  expect((await repair()).text).toBe("");
  expect(await examine(images.stopped, text)).toBe(0);
  const database = new NodeDatabase(join(work, "node.db"));
  expect(database.recoveredSince(firstStart, "acme", "p")).toBe(0);
  database.close();
});

test("[CHECK-3, CHECK-4] a flipped key is recovered from its row or from the index, also in a shard without sums", async () => {
  const key = [...images.stopped.live.values()].findLast(({ link }) => link > 0)?.key as Uint8Array;
  for (const kind of ["records leaf", "sqlite_autoindex_records_1 leaf"]) {
    load(images.stopped);
    rmSync(`${path}-sums`);
    const file = readFileSync(path);
    for (const page of pagesByKind(path).get(kind) ?? []) {
      const at = pageOf(file, page).indexOf(key);
      if (at >= 0) pageOf(file, page)[at + 20] ^= 4;
    }
    writeFileSync(path, file);
    const { text } = await repair();
    expect(text).toBe("its structure is corrupt\nrepaired: nothing is lost");
    expect(await examine(images.stopped, text)).toBe(0);
  }
});

test("[CHECK-3, CHECK-4] a repair that was killed before or between its renames is finished by the next one", async () => {
  load(images.stopped);
  inject(path, "zero", pagesByKind(path).get("records internal")?.[0] ?? 0, new Chance(SEED));
  const oldSums = readFileSync(`${path}-sums`);
  writeFileSync(`${path}.repaired`, "unfinished");
  expect((await repair()).text).toEndWith("repaired: nothing is lost");
  cpSync(`${path}-sums`, `${path}.repaired-sums`);
  writeFileSync(`${path}-sums`, oldSums);
  expect((await repair()).text).toBe("");
  expect([existsSync(`${path}.repaired`), existsSync(`${path}.repaired-sums`)]).toEqual([false, false]);
  expect(await examine(images.stopped, "")).toBe(0);
});

test("[CHECK-3, CHECK-4] a cluster member's copy keeps its place in the log, and the operator is warned of its losses", async () => {
  load(images.stopped);
  writeFileSync(join(work, "member"), "a");
  for (const file of ["0", "1"]) rmSync(`${path}-journal-${file}`);
  const kinds = pagesByKind(path);
  for (const kind of ["meta leaf", "records leaf"]) inject(path, "zero", kinds.get(kind)?.[0] ?? 0, new Chance(SEED));
  expect((await repair()).text).toContain("warning: the cluster cannot tell this copy from an intact one");
  const shard = new SqliteShard(path);
  expect(shard.state().seq).toBe(images.stopped.seq);
  await shard.close();
});
