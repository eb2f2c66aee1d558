import { expect, test } from "bun:test";
import { CHUNK_MAX_BYTES, MIB } from "#common/protocol/limits.ts";
import { Inode } from "../inodes/inode.ts";
import { CrashJournal, journalBytes } from "../journal/journal.ts";
import { JournalSpace } from "./journal-space.ts";

const LARGE_FILE_BYTES = 100 * CHUNK_MAX_BYTES;

/** Extends a file until the journal refuses a write. No flush ends. Returns the bytes written by the first flush, and in all. */
function fill(journalMib: number, writeBytes: number, isSequential = true): { flushedAt: number; blockedAt: number } {
  const journal = new CrashJournal(new Uint8Array(journalBytes(4 * journalMib * MIB)));
  const entries = journal.of("default");
  let written = 0;
  let flushedAt = -1;
  const file = Object.create(Inode.prototype, { size: { get: () => LARGE_FILE_BYTES + (isSequential ? written : LARGE_FILE_BYTES) } });
  const space = new JournalSpace(
    journal,
    () => {},
    () => {
      flushedAt = written;
      return new Promise(() => {});
    },
  );
  const write = { number: 2, data: new Uint8Array(writeBytes), isAppended: false, request: 0, time: { sec: 0, nsec: 0 }, mode: null };
  for (; space.admits(file, LARGE_FILE_BYTES + written, writeBytes); written += writeBytes)
    entries.wrote(file, { ...write, offset: LARGE_FILE_BYTES + written });
  return { flushedAt, blockedAt: written };
}

test.each([MIB, MIB / 8])("a stream of %d-byte writes is flushed before half of the journal, and waits between two chunks", (bytes) => {
  expect(fill(64, bytes)).toEqual({ flushedAt: 28 * MIB, blockedAt: 60 * MIB });
  expect(fill(256, bytes)).toEqual({ flushedAt: 112 * MIB, blockedAt: 252 * MIB });
});

test("overwrites are flushed at half of the journal, and use all of it", () => {
  expect(fill(64, MIB, false)).toEqual({ flushedAt: 32 * MIB, blockedAt: 61 * MIB });
});

test("the smallest journal, which holds no whole chunk, admits a stream", () => {
  expect(fill(4, MIB).blockedAt).toBe(3 * MIB);
});

test("all files are flushed together; a full journal starts their newer uploads, whose commits then precede the next write", async () => {
  const journal = new CrashJournal(new Uint8Array(journalBytes(64 * MIB)));
  const entries = journal.of("default");
  const ranks = [0, 1, 2, 3];
  const files = ranks.map((rank) => Object.create(Inode.prototype, { isLocked: { value: false }, content: { value: { active: rank } } }));
  const [flushed, sentAhead, response] = [[], [], Promise.withResolvers()];
  const space = new JournalSpace(
    journal,
    (rank) => sentAhead.push(rank),
    async (file) => {
      const below = entries.position;
      flushed.push(files.indexOf(file));
      await response.promise;
      entries.stored(file, below, false);
    },
  );
  const write = { number: 2, offset: 0, data: new Uint8Array(MIB), isAppended: false, request: 0, time: { sec: 0, nsec: 0 }, mode: null };
  for (let i = 0; space.admits(files[i % 4], 0, MIB); i++) entries.wrote(files[i % 4], write);
  expect([flushed, sentAhead]).toEqual([ranks, []]);
  const waiting = Promise.all(files.map((file) => space.wait(file, 0, MIB)));
  expect(sentAhead).toEqual(ranks);
  response.resolve();
  await waiting;
  expect(flushed.slice(ranks.length).sort()).toEqual(ranks);
});
