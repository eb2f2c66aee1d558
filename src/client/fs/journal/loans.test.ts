import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { copyParts } from "#common/process/memory-parts.ts";
import { Segment } from "../inodes/segment.ts";
import { CrashJournal, journalBytes } from "./journal.ts";
import { Loans } from "./loans.ts";

const WRITE_BYTES = 100_000;
const filled = (byte: number, length = WRITE_BYTES): Buffer => Buffer.alloc(length, byte);
const WRITTEN = Buffer.concat([filled(0xa1), filled(0xa2)]);

/** A segment that has borrowed WRITTEN from the smallest journal. */
function borrow() {
  const memory = Buffer.alloc(journalBytes(0));
  const journal = new CrashJournal(memory);
  const entries = journal.of("n");
  const log = (owner: object, data: Uint8Array) =>
    entries.wrote(owner, { number: 2, offset: 0, data, isAppended: false, request: 0, time: { sec: 0, nsec: 0 }, mode: null });
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const segment = new Segment(arena, "n");
  const file = {};
  segment.addCells(arena.tryTake(segment.cellsNeeded(WRITTEN.length)));
  for (const logged of [log(file, filled(0xa1)), log(file, filled(0xa2))]) segment.append(logged.data, logged);
  const blocks = segment.cells.map((cell) => arena.bytes(cell));
  const inCells = (): Buffer => Buffer.concat(blocks, WRITTEN.length);
  /** Starts an upload whose Worker copies only when the returned function is called. */
  const startUpload = (): (() => Promise<Buffer>) => {
    const turn = Promise.withResolvers<void>();
    const upload = segment.uploadWith((missing) => turn.promise.then(() => copyParts(missing ?? [], blocks)).then(inCells));
    return () => {
      turn.resolve();
      return upload;
    };
  };
  /** Logs and releases other writes for a lap. Returns false if the journal fills first. */
  const runLap = (): boolean => {
    for (let bytes = 0; bytes < memory.length; bytes += WRITE_BYTES) {
      if (!journal.hasSpaceFor(WRITE_BYTES)) return false;
      log(entries, filled(0xee));
      journal.release(entries);
    }
    return true;
  };
  return { memory, journal, segment, file, inCells, startUpload, runLap };
}

test("a large write reaches its cells only through the upload", async () => {
  const { inCells, startUpload, journal } = borrow();
  expect(inCells()).toEqual(filled(0, WRITTEN.length));
  expect(await startUpload()()).toEqual(WRITTEN);
  expect(journal.loans.isEmpty).toBe(true);
});

test("each way to read a segment sees its borrowed bytes, also after a failed upload", async () => {
  const pieces = (segment: Segment): Uint8Array[] => {
    const views: Uint8Array[] = [];
    segment.pieces(0, segment.length, views, []);
    return views;
  };
  for (const read of [pieces, (segment: Segment) => segment.blocks, (segment: Segment) => [segment.copy(0, segment.length)]]) {
    const { segment } = borrow();
    await expect(segment.uploadWith(() => Promise.reject(new Error("lost")))).rejects.toThrow("lost");
    expect(Buffer.concat(read(segment))).toEqual(WRITTEN);
  }
});

test("an upload does not undo an overwrite of borrowed bytes", async () => {
  const { segment, startUpload } = borrow();
  segment.overwrite(5, filled(7, 3));
  expect(await startUpload()()).toEqual(Buffer.from(WRITTEN).fill(7, 5, 8));
});

test("the entries of a file that is read and then deleted stay until its Worker has copied them", async () => {
  const { journal, segment, file, startUpload, runLap } = borrow();
  const finish = startUpload();
  segment.copy(0, 1);
  journal.release(file);
  journal.forget();
  expect(runLap()).toBe(false);
  expect(await finish()).toEqual(WRITTEN);
  expect(runLap()).toBe(true);
});

test("a segment that is released without an upload frees its entries", () => {
  const { journal, segment, file } = borrow();
  journal.release(file);
  segment.releaseCells(false);
  expect(journal.usedBytes).toBe(0);
});

test("a wipe leaves a segment its bytes", async () => {
  const { memory, journal, startUpload } = borrow();
  journal.wipe();
  expect(memory.equals(filled(0, memory.length))).toBe(true);
  expect(await startUpload()()).toEqual(WRITTEN);
});

test("a wipe during an upload leaves nothing to replay at once, and zeroes the bytes once the Worker has them", async () => {
  const { memory, journal, startUpload } = borrow();
  const finish = startUpload();
  journal.wipe();
  expect(new CrashJournal(new Uint8Array(memory)).past.size).toBe(0);
  expect(await finish()).toEqual(WRITTEN);
  expect(memory.equals(filled(0, memory.length))).toBe(true);
});

test("bytes that are lent during the upload are reported, and reach the cells", async () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const { journal, segment, startUpload } = borrow();
  const finish = startUpload();
  const data = filled(0xa3, 10);
  segment.append(data, { data, position: journal.loans.firstPosition, loans: journal.loans });
  await finish();
  expect(Buffer.from(segment.copy(WRITTEN.length, data.length))).toEqual(data);
  expect(lines).toMatchObject([{ invariant: "journal", at: WRITTEN.length }]);
  logViolationsTo(() => undefined);
});

test("a loan of an older entry is reported, and still protects that entry", () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const loans = new Loans(() => {});
  for (const position of [32, 16]) loans.begin(position, () => {}).add(0, WRITTEN);
  expect(loans.firstPosition).toBe(16);
  expect(lines).toMatchObject([{ invariant: "journal", position: 16, last: 32 }]);
  logViolationsTo(() => undefined);
});
