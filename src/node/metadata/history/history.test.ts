import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Delta, Put } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix, regionKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { until } from "#test/support/deadline.ts";
import type { ShardReader } from "../engine.ts";
import { SqliteShard } from "../sqlite/shard.ts";
import { chunkListBytes } from "../tables/chunk-list.ts";
import { DROP_AT_ONCE_MAX } from "../tables/drops.ts";
import { incremented } from "../tables/reads.ts";
import { makeDelta } from "../testing/deltas.ts";
import { commandRequest } from "./commands.ts";

const ROOT = mkdtempSync(join(tmpdir(), "kiseki-history-"));
afterAll(() => rmSync(ROOT, { recursive: true }));

const SESSION = new Uint8Array(16).fill(1);
const NOTHING = new Uint8Array(0);
const pick = (count: number): number => Math.floor(Math.random() * count);

function numbered(length: number, number: number): Uint8Array {
  const bytes = Buffer.alloc(length);
  bytes.writeUInt32BE(number);
  return bytes;
}
const chunks = (first: number, count: number): Uint8Array[] => Array.from({ length: count }, (_, i) => numbered(32, first + i));
const put = (key: Uint8Array, parts: Partial<Put> = {}): Put => ({ key, link: 0, chunks: [], value: numbered(8, pick(2 ** 32)), ...parts });

class Fixture {
  #directory = mkdtempSync(join(ROOT, "shard-"));
  shard = new SqliteShard(join(this.#directory, "shard.db"));
  #id = 0;

  async commit(parts: Partial<Delta>): Promise<void> {
    expect(await this.shard.commit({ session: SESSION, delta: makeDelta(++this.#id, parts) })).toMatchObject({ ok: true });
  }

  async create(): Promise<number> {
    await this.shard.commit(commandRequest({ create: `s${++this.#id}`, token: 0 }));
    return (await this.shard.snapshots()).at(-1)?.id ?? 0;
  }

  async delete(id: number): Promise<void> {
    await this.shard.commit(commandRequest({ delete: id }));
  }

  /** Continues with the files as a killed process would leave them. */
  async crash(): Promise<void> {
    const copy = mkdtempSync(join(ROOT, "shard-"));
    cpSync(this.#directory, copy, { recursive: true });
    await this.shard.close();
    this.#directory = copy;
    this.shard = new SqliteShard(join(copy, "shard.db"));
  }

  /** Finishes the background work. Returns the number of referenced chunks. */
  async verify(): Promise<number> {
    let referenced = 0;
    expect(await Array.fromAsync(this.shard.verify(() => referenced++))).toEqual([]);
    return referenced;
  }
}

/** Everything that the read requests show of the directories 1 and 2, and of the inodes up to `lastIno`. */
async function contentOf(reader: ShardReader, lastIno: number): Promise<string> {
  const records = [];
  for (let from: Uint8Array = NOTHING, more = true; more;) {
    const page = await reader.range(from, null, 7, 1e6);
    records.push(...page.records);
    more = page.more;
    from = incremented(page.records.at(-1)?.key ?? NOTHING);
  }
  const inos = Array.from({ length: lastIno }, (_, i) => i + 1);
  const shown = [
    records,
    await reader.get(inos.flatMap((ino) => [regionKey(ino, 0), regionKey(ino, 1)])),
    await Promise.all(inos.map((ino) => reader.inode(ino, 1_000))),
    await Promise.all([1, 2].map((dir) => reader.list(dir, NOTHING, 100, 1e6, 1_000))),
    await reader.lookup(dentryKey(1, numbered(16, 0)), 0),
  ];
  return JSON.stringify(shown, (_, value) => (value instanceof Uint8Array ? value.toHex() : value));
}

test("snapshots keep their content through random changes, deletions of other snapshots, and crashes", async () => {
  const it = new Fixture();
  const expected = new Map<number, { lastIno: number; content: string }>();
  const files = [3, 4, 5];
  let lastIno = 5;
  const bump = (ino: number) => ({ ino, links: 0, entries: 1, mtimeSec: pick(1_000), mtimeNsec: 0 });
  const compare = async (): Promise<void> => {
    for (const [id, then] of expected)
      expect(await it.shard.inSnapshot(id, (reader) => contentOf(reader, then.lastIno))).toBe(then.content);
  };
  await it.commit({ puts: [put(inodeKey(1)), put(inodeKey(2))] });
  for (let step = 0; step < 500; step++) {
    const slot = pick(files.length);
    const ino = files[slot] as number;
    const region = regionKey(ino, pick(2));
    const entry = dentryKey(1 + pick(2), numbered(16, pick(4)));
    const actions = [
      () => it.commit({ puts: [put(inodeKey(ino)), put(region, { chunks: chunks(pick(20), pick(4)) })] }),
      // Enough references for a deferred delete, and for a purge in several slices.
      () => it.commit({ puts: [put(region, { chunks: chunks(pick(20), pick(4) === 0 ? DROP_AT_ONCE_MAX + 1 : 2) })] }),
      async () => (await it.shard.get([region]))?.[0] && it.commit({ puts: [put(region, { isAppend: true })] }),
      () => it.commit({ deletes: [region], puts: pick(3) === 0 ? [put(region)] : [] }),
      () => it.commit({ deletePrefixes: [regionPrefix(ino)] }),
      () => {
        files[slot] = ++lastIno;
        return it.commit({ deletePrefixes: [inodePrefix(ino), ...(pick(2) === 0 ? [inodePrefix(ino)] : [])] });
      },
      () => it.commit({ puts: [put(entry, { link: ino })], bumps: [bump(1 + pick(2))] }),
      () => it.commit({ deletes: [entry], bumps: [bump(1), bump(1)] }),
      () => it.commit({ deletePrefixes: [inodePrefix(2)], puts: [put(inodeKey(2))] }),
      async () => expected.set(await it.create(), { lastIno, content: await contentOf(it.shard, lastIno) }),
      async () => {
        if (expected.size < 4) return;
        const id = [...expected.keys()][pick(expected.size)] as number;
        await compare();
        await it.delete(id);
        expected.delete(id);
        expect(() => it.shard.inSnapshot(id, (reader) => reader.inode(1, 0))).toThrow(`snapshot ${id} was deleted`);
      },
    ];
    await actions[pick(actions.length)]?.();
    if (step % 60 === 59) await it.crash();
  }
  await it.verify();
  await compare();
  for (const id of expected.keys()) await it.delete(id);
  await it.commit({ deletePrefixes: files.map(inodePrefix) });
  expect(await it.verify()).toBe(0);
  const { records } = await it.shard.range(NOTHING, null, 100, 1e6);
  // These records' values are shorter than their keys.
  expect(it.shard.usage()).toEqual({ inodes: 2, bytes: records.reduce((sum, { key }) => sum + key.length, 0) });
  await it.shard.close();
});

test("a deferred delete is visible only to the snapshots after it, before and after it has finished", async () => {
  const it = new Fixture();
  const keys = [0, 1, 2].map((region) => regionKey(7, region));
  await it.commit({ puts: keys.map((key, i) => put(key, { chunks: chunks(i * 1_000, 1_000) })) });
  const before = await it.create();
  const deletion = it.commit({ deletePrefixes: [inodePrefix(7)] });
  const after = await it.create();
  await deletion;
  const present = async (id: number) => (await it.shard.inSnapshot(id, (reader) => reader.get(keys)))?.map((record) => record !== null);
  for (const next of [() => it.crash(), () => it.verify(), () => undefined]) {
    expect([await present(before), await present(after)]).toEqual([keys.map(() => true), keys.map(() => false)]);
    await next();
  }
  expect(await it.verify()).toBe(3_000);
  await it.delete(before);
  await it.crash();
  expect(await it.verify()).toBe(0);
  await it.shard.close();
});

test("only the first change after a snapshot keeps a row, and a commit may refer to its chunks", async () => {
  const it = new Fixture();
  const first = put(regionKey(7, 0), { chunks: chunks(0, 2) });
  await it.commit({ puts: [first] });
  await it.create();
  for (let i = 1; i <= 10; i++) await it.commit({ puts: [put(regionKey(7, 0), { chunks: chunks(10 * i, 1) })] });
  expect(it.shard.usage().bytes).toBe(2 * first.key.length + chunkListBytes(2) + chunkListBytes(1));
  expect(await it.verify()).toBe(3);
  expect(await it.shard.newChunks([{ ...first, key: regionKey(8, 0) }])).toEqual({
    added: first.chunks,
    unreferenced: [],
    dropped: new Set(),
  });
  await it.shard.close();
});

test("a record that repeats a chunk id keeps its chunk through appends and purges", async () => {
  const it = new Fixture();
  const [key, chunk] = [regionKey(7, 0), numbered(32, 1)];
  await it.commit({ puts: [put(key, { chunks: [chunk, chunk] })] });
  for (let round = 0; round < 2; round++) {
    const id = await it.create();
    await it.commit({ puts: [put(key, { isAppend: true })] });
    await it.delete(id);
  }
  await until(() => !it.shard.isBusy, "the purges");
  expect(it.shard.referencedChunks(0).map((id) => id.toHex())).toEqual([chunk.toHex()]);
  await it.shard.close();
});

test("a listing finds a snapshot's entries among thousands of later ones", async () => {
  const it = new Fixture();
  const entry = (number: number): Put => put(dentryKey(1, numbered(16, number)));
  await it.commit({ puts: [entry(2_500), entry(2_501), entry(9_000)] });
  const id = await it.create();
  for (let first = 0; first < 12_000; first += 1_000) await it.commit({ puts: Array.from({ length: 1_000 }, (_, i) => entry(first + i)) });
  const found: number[] = [];
  for (let after: Uint8Array = NOTHING, more = true; more;) {
    const page = await it.shard.inSnapshot(id, (reader) => reader.list(1, after, 100, 1e6, null));
    more = page.more;
    expect(page.entries.length > 0 || !more).toBe(true);
    found.push(...page.entries.map(({ hash }) => Buffer.from(hash).readUInt32BE()));
    after = page.entries.at(-1)?.hash ?? after;
  }
  expect(found).toEqual([2_500, 2_501, 9_000]);
  await it.shard.close();
});
