/** Compares images and packs with the block sums in a manifest, and records the stamps of intact images. */

import { stat } from "node:fs/promises";
import type { DiskCache } from "#client/cache/disk/disk-cache.ts";
import { type FaultKind, faultKind } from "#client/cache/disk/disk-faults.ts";
import { padded } from "#client/cache/disk/staging-disk.ts";
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import { decodeSums } from "#client/crypto/block-protection.ts";
import { blockBytes, blockCount } from "#client/crypto/chunk-seal.ts";
import { TimeSlices } from "#common/async/time-slices.ts";
import { messageOf } from "#common/message-of.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { Canonical } from "../canonical/canonical.ts";
import { isImage, type Place } from "../manifest/chunk-places.ts";
import { type Manifest, ManifestError, StageState } from "../manifest/manifest.ts";
import { CellWindow } from "./cell-window.ts";
import { DataFile, type Range } from "./data-file.ts";
import type { PoolFiles } from "./pool-files.ts";

/** Neighbouring chunks are written and read together, up to the size of one large chunk. */
export const BATCH_BLOCKS = CHUNK_MAX_BYTES / BLOCK_BYTES;
/** Images become usable for passthrough in groups of this many. */
const FILES_AT_ONCE = 64;

/** The bytes of a chunk in its cells. `lengthOf` can round their lengths. */
export function blocksIn(arena: BlockArena, bytes: number, cells: readonly number[], lengthOf = (exact: number) => exact): Uint8Array[] {
  return cells.map((cell, block) => arena.bytes(cell).subarray(0, lengthOf(blockBytes(bytes, block))));
}

export type Verifier = Pick<DiskCache, "protection" | "verify">;

/** Reads neighbouring places into the cells, and returns those that fail verification. */
async function corruptPlaces(
  disk: Verifier,
  arena: BlockArena,
  data: DataFile,
  places: readonly Place[],
  cells: readonly number[],
): Promise<Place[]> {
  const free = [...cells];
  const parts = places.map((place) => ({ place, own: free.splice(0, blockCount(place.bytes)) }));
  const start = places[0]?.offset ?? 0;
  const views = parts.flatMap(({ place, own }) => blocksIn(arena, place.bytes, own, padded));
  const end = start + (await data.read(views, start));
  // All must have ended before the cells are reused.
  const results = await Promise.allSettled(
    parts.map(async ({ place: { id, offset, bytes, crcs }, own }) => {
      const run = { id, chunkBytes: bytes, firstBlock: 0, cells: own };
      return offset + bytes <= end && (await disk.verify(run, decodeSums(disk.protection, crcs, 0, own.length)));
    }),
  );
  return places.filter((_, i) => results[i]?.status !== "fulfilled" || !results[i].value);
}

/** Reads back stored blocks that were just written, and compares them. Checksums in memory cost far less than decrypting. */
export async function readsBack(data: DataFile, offset: number, written: readonly Uint8Array[]): Promise<boolean> {
  const crcs = written.map((view) => Bun.hash.crc32(view));
  const sectors = written.map(({ buffer, byteOffset, length }) => new Uint8Array(buffer, byteOffset, padded(length)));
  const count = await data.read(sectors, offset);
  return count >= written.reduce((sum, { length }) => sum + length, 0) && written.every((view, i) => Bun.hash.crc32(view) === crcs[i]);
}

/** The ranges of a file before, between and behind its chunks. Most are empty. */
export function* gapsIn(manifest: Manifest, file: number, size: number): Generator<Range> {
  let start = 0;
  for (const { offset, bytes } of manifest.places.inFile(file)) {
    yield { start, end: offset };
    start = offset + padded(bytes);
  }
  yield { start, end: size };
}

/** Whether an image that has all its chunks is zero elsewhere. */
async function areHolesZero(manifest: Manifest, file: number, data: DataFile, slices: TimeSlices): Promise<boolean> {
  for (const gap of gapsIn(manifest, file, data.size)) {
    if (!(await data.isZero(gap))) return false;
    await slices.pause();
  }
  return true;
}

export interface VerifyOptions {
  readonly manifest: Manifest;
  readonly canonical: Canonical;
  readonly files: PoolFiles;
  readonly disk: Verifier;
  readonly arena: BlockArena;
  readonly signal: AbortSignal;
  /** Called once for each faulty file. */
  readonly onFault: (kind: FaultKind, detail: string) => void;
  /** Called for each chunk that cannot be used. */
  readonly onCorrupt: (place: Place) => void;
}

/** Reads all data of a manifest, and advances its `verifiedIno`. @throws ManifestError; the signal's reason */
export async function verifyData(options: VerifyOptions): Promise<void> {
  const { manifest, arena, signal } = options;
  const slices = new TimeSlices(signal);
  await using window = new CellWindow(arena, signal);
  let started = 0;
  for (const file of manifest.places.files()) {
    await verifyFile(options, file, window, slices);
    if (++started % FILES_AT_ONCE !== 0 && file > 0) continue;
    await window.finish();
    manifest.verifiedIno = Math.max(manifest.verifiedIno, file > 0 ? file : Number.MAX_SAFE_INTEGER);
  }
  await window.finish();
  manifest.verifiedIno = Number.POSITIVE_INFINITY;
}

/** Whether a data file was deleted or truncated, as by a cleaner. It reads no data. @throws as verifyData */
export async function hasLostFiles({ manifest, files, signal }: VerifyOptions): Promise<boolean> {
  const slices = new TimeSlices(signal);
  for (const file of manifest.places.files()) {
    await slices.pause();
    const last = manifest.places.lastIn(file);
    const found = last && (await stat(files.pathOf(manifest.name, last)).catch(() => null));
    if (last !== null && (found?.size ?? 0) < last.offset + last.bytes) return true;
  }
  return false;
}

/** Reads one image of a manifest. @throws as verifyData */
export async function verifyImage(options: VerifyOptions, ino: number): Promise<void> {
  await using window = new CellWindow(options.arena, options.signal);
  await verifyFile(options, ino, window, new TimeSlices(options.signal));
  await window.finish();
}

async function verifyFile(options: VerifyOptions, file: number, window: CellWindow, slices: TimeSlices): Promise<void> {
  const { manifest, files, disk, arena, signal, onFault, onCorrupt } = options;
  const [first] = manifest.places.inFile(file);
  if (first === undefined) return;
  const path = files.pathOf(manifest.name, first);
  // Since this run was interrupted, another dataset may have encrypted a shared image again. That is no fault of the disk.
  const mayBeRewritten = isImage(first) && !manifest.isComplete && disk.protection.key !== undefined;
  let isReported = false;
  const reject = (places: readonly Place[], kind: FaultKind, why: string): void => {
    // The dataset may be released, and its files zeroed.
    if (places.length === 0 || signal.aborted) return;
    if (!isReported && !(mayBeRewritten && kind === "crc")) onFault(kind, `${path}: ${why}`);
    isReported = true;
    for (const place of places) onCorrupt(place);
  };
  const opened = await openChecked(options, first, path, slices);
  if ("why" in opened) {
    for (const place of manifest.places.inFile(file)) {
      reject([place], opened.kind, opened.why);
      await slices.pause();
    }
    return;
  }
  using data = opened.data;
  // The loop counts as one, because a batch can end before the next has started.
  let unfinished = 1;
  const finishOne = (): void => {
    if (--unfinished === 0 && opened.stamp !== null && !isReported && !signal.aborted) recordStamp(options, file, path, opened.stamp);
  };
  for (const { places, blocks } of batchesOf(manifest, file)) {
    await slices.pause();
    unfinished++;
    await window.start(blocks, async (cells) => {
      using held = data.retain();
      await corruptPlaces(disk, arena, held, places, cells).then(
        (corrupt) => reject(corrupt, "crc", "a block fails its checksum"),
        (error) => reject(places, faultKind(error), messageOf(error)),
      );
      finishOne();
    });
  }
  finishOne();
}

function recordStamp({ manifest, files }: VerifyOptions, ino: number, path: string, stamp: string): void {
  if (manifest.stampOf(ino) === stamp) return;
  files.forget(path);
  try {
    manifest.setStamp(ino, stamp);
  } catch (error) {
    // A full or read-only disk costs the file its passthrough, and not the dataset.
    if (!(error instanceof ManifestError)) throw error;
  }
}

/**
 * Opens a file. For an image that the kernel may read, also checks what no checksum covers: its size and its holes. Only such an image has
 * a stamp, which is taken before any check.
 */
async function openChecked(
  { manifest, canonical, signal }: VerifyOptions,
  first: Place,
  path: string,
  slices: TimeSlices,
): Promise<{ data: DataFile; stamp: string | null } | { kind: FaultKind; why: string }> {
  const row = isImage(first) && manifest.isComplete ? manifest.inode(first.file) : null;
  const size = row?.state === StageState.staged ? Number(manifest.attributes(canonical, row.ino).size) : null;
  try {
    using data = new DataFile(path, "read");
    const stamp = size === null ? null : data.stamp;
    if (size !== null && data.size !== size) return { kind: "short", why: "has the wrong size" };
    if (size !== null && row?.bytes !== size && !(await areHolesZero(manifest, first.file, data, slices)))
      return { kind: "crc", why: "a hole contains data" };
    return { data: data.retain(), stamp };
  } catch (error) {
    if (error instanceof ManifestError || signal.aborted) throw error;
    return { kind: faultKind(error), why: messageOf(error) };
  }
}

/** Groups the neighbouring chunks of a file. */
function* batchesOf(manifest: Manifest, file: number): Generator<{ places: Place[]; blocks: number }> {
  let batch = { places: [] as Place[], blocks: 0 };
  let end = 0;
  for (const place of manifest.places.inFile(file)) {
    if (!(place.bytes > 0 && place.bytes <= CHUNK_MAX_BYTES))
      throw new ManifestError(manifest, `${manifest.file}: a chunk's size is corrupt`);
    const blocks = blockCount(place.bytes);
    if (batch.blocks > 0 && (place.offset !== end || batch.blocks + blocks > BATCH_BLOCKS)) {
      yield batch;
      batch = { places: [], blocks: 0 };
    }
    batch.places.push(place);
    batch.blocks += blocks;
    end = place.offset + padded(place.bytes);
  }
  if (batch.blocks > 0) yield batch;
}
