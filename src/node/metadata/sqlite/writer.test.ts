/** After a crash, a disk failure or an SQLite error, a shard has every acknowledged delta and no other. */
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { cpSync, mkdtempSync, readdirSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeKey, regionKey } from "#common/protocol/model/record-keys.ts";
import { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { DiskShare, PIECE_BYTES } from "#node/disk/disk-share.ts";
import { FileSync } from "#node/disk/file-sync.ts";
import { ShardWal } from "../checkpoint/wal.ts";
import type { CommitOutcome } from "../engine.ts";
import { SqliteShard } from "./shard.ts";
import { ShardWriter } from "./writer.ts";

const SESSION = new Uint8Array(16).fill(1);
let directory: string;
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-writer-"));
});
afterEach(() => rmSync(directory, { recursive: true }));

function chunk(n: number): Uint8Array {
  return new Uint8Array(32).fill(n & 0xff);
}
function makeDelta(id: number, valueBytes: number): Delta {
  return {
    id,
    resolvedBelow: Math.max(0, id - 50),
    checks: [{ kind: "absent", key: inodeKey(10 + id) }],
    puts: [
      { key: inodeKey(10 + id), link: 0, chunks: [], value: new Uint8Array(valueBytes).fill(id & 0xff) },
      // Replaces an earlier record, so chunk reference counts rise and fall.
      { key: regionKey(5, id % 7), link: 0, chunks: [chunk(id), chunk(id + 1)], value: new Uint8Array(10) },
    ],
    deletes: [],
    deletePrefixes: [],
    bumps: [{ ino: 1, links: 0, entries: 1, mtimeSec: id, mtimeNsec: 0 }],
    leases: [],
    durable: id % 50 === 0,
    wantsExclusive: false,
    isBuffered: false,
  };
}

/** Opens a writer that is ready for deltas. */
async function openWriter(): Promise<ShardWriter> {
  const writer = new ShardWriter(join(directory, "shard.db"));
  for (let wait = writer.reserveJournal(0); wait !== null; wait = writer.reserveJournal(0)) await wait;
  return writer;
}

/** Opens a copy of the directory in its current state, as a process would find it after kill -9. */
async function reopened(check: (shard: SqliteShard) => Promise<void>): Promise<void> {
  const copy = mkdtempSync(join(tmpdir(), "kiseki-copy-"));
  try {
    for (const name of readdirSync(directory)) cpSync(join(directory, name), join(copy, name));
    const shard = new SqliteShard(join(copy, "shard.db"));
    await check(shard);
    const corruptions: string[] = [];
    for await (const line of shard.verify(() => {})) corruptions.push(line);
    expect(corruptions).toEqual([]);
    await shard.close();
  } finally {
    rmSync(copy, { recursive: true });
  }
}

async function counted(shard: SqliteShard): Promise<number> {
  return (await shard.list(1, new Uint8Array(0), 1, 1_000, null)).counters.bumps;
}

test("after a crash at any point, each acknowledged delta is applied once, across commits and journal rotations", async () => {
  const shard = new SqliteShard(join(directory, "shard.db"));
  const acknowledged = new Map<number, number>();
  let id = 0;
  const files = new Set<string>();
  for (let round = 0; round < 25; round++) {
    // About 1.5 MiB per round, so the journal rotates every third round.
    const batch = Array.from({ length: 60 }, () => {
      const delta = makeDelta(++id, 25_000);
      return shard.commit({ session: SESSION, delta }).then((outcome) => {
        if (outcome.ok) acknowledged.set(delta.id, outcome.seq);
      });
    });
    await Promise.all(batch.slice(0, 1 + (round % 60)));
    // The batch's other deltas are applied or in flight.
    await reopened(async (copy) => {
      for (const name of readdirSync(directory)) files.add(name);
      for (const [each, seq] of acknowledged) {
        expect((await copy.get([inodeKey(10 + each)]))?.[0]).toMatchObject({ version: seq, value: { length: 25_000 } });
      }
      expect(await counted(copy)).toBe(copy.usage().inodes);
      expect(copy.usage().inodes).toBeGreaterThanOrEqual(acknowledged.size);
      // A resent delta is not applied twice.
      const last = makeDelta([...acknowledged.keys()].at(-1) ?? 0, 25_000);
      expect(await copy.commit({ session: SESSION, delta: last })).toMatchObject({ ok: true, replayed: true });
      const next = await copy.commit({ session: SESSION, delta: makeDelta(100_000, 10) });
      expect(next.ok && next.seq > Math.max(...acknowledged.values())).toBeTrue();
    });
    await Promise.all(batch);
    if (round % 10 === 9) await Bun.sleep(120);
  }
  expect([...files].filter((name) => name.includes("journal")).length).toBe(2);
  await shard.close();
});

/** Makes a prepared statement fail from its `nth` run on, until the result is called. */
function breakStatement(statement: { run(...args: never[]): unknown }, nth: number, code = "SQLITE_IOERR_WRITE"): () => void {
  const working = statement.run;
  let runs = 0;
  statement.run = (...args: never[]) => {
    if (++runs >= nth) throw Object.assign(new Error("disk I/O error"), { code });
    return working.apply(statement, args);
  };
  return () => {
    statement.run = working;
  };
}

function apply(writer: ShardWriter, ...ids: number[]): CommitOutcome[] {
  writer.reserveJournal(100_000);
  return writer.apply(ids.map((id) => ({ session: SESSION, delta: makeDelta(id, 100) }))).filter((result) => "ok" in result);
}
function present(writer: ShardWriter): number[] {
  writer.checkReadable();
  return Array.from({ length: 20 }, (_, i) => i + 1).filter((id) => writer.sql.version.get(inodeKey(10 + id)) !== null);
}

test("a failure in the middle of a batch loses only that batch's deltas", async () => {
  const writer = await openWriter();
  apply(writer, 1, 2);
  const restore = breakStatement(writer.sql.put, 4);
  expect(() => apply(writer, 3, 4)).toThrow("disk I/O error");
  restore();
  expect(present(writer)).toEqual([1, 2]);
  expect(writer.usage.inodes).toBe(2);
  const [third] = apply(writer, 3);
  expect(third).toMatchObject({ ok: true, replayed: false, counters: [{ entries: 3, bumps: 3 }] });
  await reopened(async (copy) => {
    expect(copy.usage().inodes).toBe(3);
    expect(await counted(copy)).toBe(3);
  });
  await writer.close();
});

test("reads fail while the transaction cannot be rebuilt, and nothing is lost afterwards", async () => {
  const writer = await openWriter();
  apply(writer, 1, 2);
  const restore = breakStatement(writer.sql.put, 1);
  expect(() => apply(writer, 3)).toThrow("disk I/O error");
  expect(() => writer.checkReadable()).toThrow(expect.objectContaining({ code: "io" }));
  expect(() => writer.reserveJournal(100)).toThrow(expect.objectContaining({ code: "io" }));
  restore();
  expect(present(writer)).toEqual([1, 2]);
  apply(writer, 3);
  expect(present(writer)).toEqual([1, 2, 3]);
  await writer.close();
});

test("a database commit that fails loses nothing, in this process or the next", async () => {
  const writer = await openWriter();
  apply(writer, 1, 2);
  const restore = breakStatement(writer.sql.commit, 1, "SQLITE_FULL");
  await Bun.sleep(150);
  expect(present(writer)).toEqual([1, 2]);
  apply(writer, 3);
  expect(await writer.sync()).toBe(writer.lastSeq);
  await reopened(async (copy) => expect(copy.usage().inodes).toBe(3));
  await expect(writer.runDurably(() => {})).rejects.toMatchObject({ code: "no_space" });
  expect(present(writer)).toEqual([1, 2, 3]);
  restore();
  apply(writer, 4);
  await writer.close();
  const next = await openWriter();
  expect(present(next)).toEqual([1, 2, 3, 4]);
  expect(next.usage.inodes).toBe(4);
  await next.close();
});

test("a commit whose sync failed is not reported as durable", async () => {
  const writer = await openWriter();
  const failing = spyOn(FileSync.prototype, "sync").mockRejectedValue(new Error("EIO"));
  try {
    apply(writer, 1, 2);
    // The writer commits on its own, and syncing that commit's WAL fails.
    while (failing.mock.calls.length === 0) await Bun.sleep(10);
    await Bun.sleep(0);
    expect(writer.syncedSeq).toBeLessThan(writer.lastSeq);
  } finally {
    failing.mockRestore();
  }
  expect(await writer.sync()).toBe(writer.lastSeq);
  expect(writer.syncedSeq).toBe(writer.lastSeq);
  await writer.close();
});

test("deltas that close cannot commit are recovered at the next start", async () => {
  const writer = await openWriter();
  apply(writer, 1, 2);
  breakStatement(writer.sql.commit, 1, "SQLITE_FULL");
  await writer.close();
  const next = await openWriter();
  expect(present(next)).toEqual([1, 2]);
  await next.close();
});

test("a large delta is written in its tenant's time slices, and is visible atomically", async () => {
  const scheduler = new FairScheduler();
  const [heavy, other] = [scheduler.tenantQueue("heavy"), scheduler.tenantQueue("other")];
  const shard = new SqliteShard(join(directory, "shard.db"), heavy);
  const keys = Array.from({ length: 1_000 }, (_, i) => inodeKey(100 + i));
  for (let id = 1; id <= 10; id++) {
    const chunks = Array.from({ length: 2_000 }, (_, i) => {
      const name = new Uint8Array(32).fill(id);
      new DataView(name.buffer).setUint32(0, i);
      return name;
    });
    const puts = keys.map((key) => ({ key, link: 0, chunks: [], value: new Uint8Array(100).fill(id) }));
    const parts = {
      checks: [],
      bumps: [],
      durable: false,
      puts: [...puts, { key: regionKey(5, 0), link: 0, chunks, value: new Uint8Array(10) }],
    };
    const committed = shard.commit({ session: SESSION, delta: { ...makeDelta(id, 0), ...parts } });
    let isOver = false;
    void committed.then(() => {
      isOver = true;
    });
    // A second tenant forces this one to wait for its time slices.
    while (!isOver) {
      other.run(() => undefined);
      await new Promise((resolve) => setImmediate(resolve));
    }
    // The delta is acknowledged before its records are written.
    const records = await shard.get(keys);
    expect(new Set(records?.map((record) => record?.value[0]))).toEqual(new Set([id]));
  }
  const references = await shard.newChunks([
    { key: regionKey(6, 0), link: 0, chunks: [new Uint8Array(32).fill(3)], value: new Uint8Array(1) },
  ]);
  expect(references.unreferenced.length).toBe(1);
  await reopened(async (copy) => expect(copy.usage().inodes).toBe(1_000));
  await shard.close();
});

test("large deltas are applied while their tenant writes chunks continuously and other tenants use the disk", async () => {
  const disk = new DiskShare();
  const heavy = disk.tenant("heavy");
  const shard = new SqliteShard(join(directory, "shard.db"), null, undefined, null, heavy);
  let isOver = false;
  const repeat = async (work: () => Promise<void>): Promise<void> => {
    while (!isOver) await work();
  };
  const others = [
    repeat(() => disk.tenant("other").use(() => Bun.sleep(1))),
    ...[1, 2, 3].map(() => repeat(() => heavy.piece(() => Bun.sleep(2)))),
  ];
  for (let id = 1; id <= 3; id++)
    expect(await shard.commit({ session: SESSION, delta: makeDelta(id, 2 * PIECE_BYTES) })).toMatchObject({ ok: true });
  isOver = true;
  await Promise.all(others);
  await shard.close();
});

/** These deltas write more than twice what the WAL may hold. */
const STREAM_DELTAS = 160;

/** Applies 1 MiB in each turn of the event loop. Calls `meanwhile` in each turn in which the writer accepts nothing. */
async function stream(writer: ShardWriter, meanwhile: () => void = () => {}): Promise<void> {
  for (let id = 1; id <= STREAM_DELTAS; await new Promise((resolve) => setImmediate(resolve))) {
    if (writer.reserveJournal(2 * MIB) === null) writer.apply([{ session: SESSION, delta: makeDelta(id++, MIB) }]);
    else meanwhile();
  }
}

async function expectStreamSurvives(writer: ShardWriter): Promise<void> {
  expect(statSync(join(directory, "shard.db-wal")).size).toBeLessThan(100 * MIB);
  await writer.close();
  await reopened(async (copy) => expect(await counted(copy)).toBe(STREAM_DELTAS));
}

test("[NODE-5] under continuous writes the WAL stays bounded, and no checkpoint blocks the event loop", async () => {
  const writer = await openWriter();
  using blocking = spyOn(ShardWal.prototype, "checkpoint");
  await stream(writer);
  expect(blocking).not.toHaveBeenCalled();
  await expectStreamSurvives(writer);
});

test("the WAL stays bounded if a transaction begins during every checkpoint, as on a replica", async () => {
  const writer = await openWriter();
  await stream(writer, () => writer.run(() => writer.sql.setMeta.run("test", 1)));
  await expectStreamSurvives(writer);
});

test("a shard that is frozen during a checkpoint no longer changes its file", async () => {
  const writer = await openWriter();
  const fileBytes = (): number => statSync(join(directory, "shard.db")).size;
  using background = spyOn(ShardWal.prototype, "checkpointInBackground");
  let frozenBytes = 0;
  await stream(writer, () => {
    if (writer.copies.isFrozen || background.mock.calls.length === 0) return;
    writer.copies.freeze();
    frozenBytes = fileBytes();
  });
  expect([fileBytes(), writer.copies.thaw()]).toEqual([frozenBytes, true]);
  await writer.close();
});

test("an append does not give a corrupt record a valid checksum", async () => {
  const writer = await openWriter();
  const put = { key: regionKey(5, 0), link: 0, chunks: [], value: Uint8Array.of(1) };
  writer.apply([{ session: SESSION, delta: { ...makeDelta(1, 0), puts: [put] } }]);
  writer.run(() => writer.db.run("UPDATE records SET value = x'02'"));
  expect(writer.apply([{ session: SESSION, delta: { ...makeDelta(2, 0), puts: [{ ...put, isAppend: true }] } }])).toMatchObject([
    { ok: true },
  ]);
  await writer.close();
  const shard = new SqliteShard(join(directory, "shard.db"));
  expect(await Array.fromAsync(shard.verify(() => {}))).toEqual([expect.stringContaining("checksum")]);
  await shard.close();
});
