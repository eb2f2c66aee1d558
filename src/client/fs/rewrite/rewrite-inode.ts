/**
 * Re-encrypts one inode: attributes, regions with their chunks, and extended attributes.
 *
 * Mounts check only the version of the attributes when they change an inode, so every delta includes them, and the loser of a race retries
 * on the newer state. A file with new chunks gets a new generation, so that mounts invalidate its extents. A file with the same chunks
 * keeps its generation, and stays cached.
 */

import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { COMMIT_TARGET_BYTES } from "#common/protocol/limits.ts";
import type { Check, StoredRecord } from "#common/protocol/messages.ts";
import { inodeKey, inodePrefix, isAttrKey, isRegionKey, prefixEnd, regionOfKey } from "#common/protocol/model/record-keys.ts";
import { inodePut } from "../inodes/inode-change.ts";
import { type ChunkSource, decodeRegion, encodeRegion, type StoredMap } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { decodeInode, type InodeAttributes, RecordFormatError, regionFits, relocatedGeneration } from "../records/inode-record.ts";
import type { PlainPut } from "../shard/change.ts";
import { RewriteStep } from "./rewrite-step.ts";
import { afterKey, commitMoved, isOldRecord, type KeyedRecord, pages, type RewriteTools } from "./rewrite-tools.ts";

/** A delta ends after this many records, or after a region with new chunks, so that an interrupted rewrite keeps its progress. */
const RECORDS_PER_DELTA = 256;
/** Consecutive conflicts before the inode is skipped. The waits between them total about 3 s. */
const CONFLICTS_MAX = 16;
const CONFLICT_WAIT_MS = 25;

interface OpenedAttributes {
  readonly record: StoredRecord;
  readonly attributes: InodeAttributes;
}

/** The content of one delta. */
interface Batch {
  readonly checks: Check[];
  readonly puts: PlainPut[];
  readonly step: RewriteStep;
  /** The keys of the chunks that were re-encrypted. */
  replaced: string[];
  bytes: number;
  /** The key at which the next batch starts; null after the last. */
  next: Uint8Array | null;
}

/** Another client changed the inode first. */
class Changed extends Error {}

/** The records read are inconsistent: because of a concurrent change, or, if the attributes are unchanged, corruption. */
class Mismatch extends Changed {
  readonly version: number;

  constructor(version: number) {
    super();
    this.version = version;
  }
}

/** A record, or a chunk that it references, does not match the attributes. */
class Unfit extends Error {}

/** Whether a record or its chunks use an earlier epoch. `fileId` is null if the inode's attributes are corrupt. */
export function needsRewrite(tools: RewriteTools, { key, record }: KeyedRecord, fileId: FileId | null): boolean {
  const { keys } = tools;
  if (isOldRecord(keys, record)) return true;
  if (!isRegionKey(key) || fileId === null) return false;
  try {
    const { map } = decodeRegion(openRecord(keys, key, record.link, fileId, record.value), keys.namespace);
    return map.extents.some(({ source }) => source.kind === "chunk" && source.ref.epoch < keys.sealing.epoch);
  } catch (error) {
    // A corrupt record of the newest epoch yields no older chunks to rewrite.
    if (isCorruption(error)) return false;
    throw error;
  }
}

export function isCorruption(error: unknown): boolean {
  return error instanceof IntegrityError || error instanceof RecordFormatError || (error instanceof NodeError && error.code === "damaged");
}

/** Re-encrypts an inode, or adds it to `skipped`. @throws NodeError, TransportError, FsError */
export async function rewriteInode(tools: RewriteTools, number: number): Promise<void> {
  const { skipped, stop } = tools;
  const prefix = inodePrefix(number);
  using step = new RewriteStep(tools);
  let conflicts = 0;
  let suspectVersion: number | null = null;
  for (let from: Uint8Array | null = prefix; from !== null && !stop.aborted;) {
    try {
      const opened = await openAttributes(tools, number);
      if (opened === null) return;
      const batch = await collect(tools, step, number, opened, from, suspectVersion);
      if (batch.puts.length > 0 && !(await commit(tools, number, opened, batch))) throw new Changed();
      step.end(batch.replaced);
      from = batch.next;
      conflicts = 0;
    } catch (error) {
      if (stop.aborted && error === stop.reason) return;
      if (isCorruption(error)) {
        skipped.set(number, "damaged");
        return;
      }
      if (!(error instanceof Changed)) throw error;
      if (error instanceof Mismatch) suspectVersion = error.version;
      if (++conflicts > CONFLICTS_MAX) {
        skipped.set(number, "busy");
        return;
      }
      await Bun.sleep(CONFLICT_WAIT_MS * conflicts);
    }
  }
}

/** Fetches and decrypts an inode's attributes. Returns null if the inode is gone. */
async function openAttributes({ calls, keys }: RewriteTools, number: number): Promise<OpenedAttributes | null> {
  const key = inodeKey(number);
  const { response } = await calls.call("get", { ns: keys.namespace, keys: [key] });
  const record = response.records[0] ?? null;
  if (record === null) return null;
  const fileId = carriedFileId(record.value);
  return { record, attributes: decodeInode(openRecord(keys, key, record.link, fileId, record.value), fileId) };
}

/** Collects the next delta, from the key `from` on. `suspectVersion`: the attributes' version at the last mismatch. @throws Changed */
async function collect(
  tools: RewriteTools,
  step: RewriteStep,
  number: number,
  { record, attributes }: OpenedAttributes,
  from: Uint8Array,
  suspectVersion: number | null,
): Promise<Batch> {
  const { keys, skipped } = tools;
  const batch: Batch = { checks: [], puts: [], step, replaced: [], bytes: 0, next: null };
  const attributesAreOld = isOldRecord(keys, record);
  for await (const page of pages(tools, from, prefixEnd(inodePrefix(number)) as Uint8Array)) {
    for (const item of page) {
      if (batch.puts.length >= RECORDS_PER_DELTA || batch.bytes >= COMMIT_TARGET_BYTES || batch.replaced.length > 0) return batch;
      batch.next = afterKey(item.key);
      if (isAttrKey(item.key)) continue;
      try {
        if (!(await collectOne(tools, attributes, item, batch))) return { ...batch, next: item.key };
      } catch (error) {
        if (error instanceof Unfit && record.version !== suspectVersion) throw new Mismatch(record.version);
        if (!(error instanceof Unfit || isCorruption(error))) throw error;
        skipped.set(number, "damaged");
      }
    }
  }
  batch.next = null;
  if (batch.puts.length === 0 && attributesAreOld) batch.puts.push(inodePut(number, attributes));
  return batch;
}

/**
 * Adds a region or an extended attribute to the batch. Returns false if the region has chunks left for the next batch.
 * @throws Unfit, IntegrityError, RecordFormatError, NodeError, TransportError
 */
async function collectOne(tools: RewriteTools, attributes: InodeAttributes, { key, record }: KeyedRecord, batch: Batch): Promise<boolean> {
  const { keys } = tools;
  const { fileId } = attributes;
  const plaintext = openRecord(keys, key, record.link, fileId, record.value);
  const add = (put: Pick<PlainPut, "chunks" | "plaintext">): void => {
    batch.puts.push({ key, fileId, link: record.link, ...put });
    batch.checks.push({ kind: "version", key, version: record.version });
    batch.bytes += put.plaintext.length;
  };
  if (!isRegionKey(key)) {
    if (isOldRecord(keys, record)) add({ chunks: [], plaintext });
    return true;
  }
  const region = regionOfKey(key);
  const stored = decodeRegion(plaintext, keys.namespace);
  // New attributes must never authenticate a rolled-back region record.
  if (!regionFits(attributes, region, stored.generation)) throw new Unfit();
  const old = new Map<string, ChunkSource>();
  for (const { source } of stored.map.extents)
    if (source.kind === "chunk" && source.ref.epoch < keys.sealing.epoch) old.set(source.key, source);
  if (old.size === 0) {
    if (isOldRecord(keys, record)) add({ plaintext, chunks: encodeRegion(stored.map, stored.generation).chunks });
    return true;
  }
  const copies = await copyChunks(batch.step, [...old.values()]);
  add(encodeRegion(withCopies(stored.map, copies), stored.generation));
  batch.replaced = [...copies.keys()];
  return copies.size === old.size;
}

function withCopies(map: StoredMap, copies: ReadonlyMap<string, ChunkSource>): StoredMap {
  const after: StoredMap = new ExtentMap();
  for (const { start, end, source, offset } of map.extents)
    after.set(start, end, source.kind === "chunk" ? (copies.get(source.key) ?? source) : source, offset);
  return after;
}

async function copyChunks(step: RewriteStep, sources: readonly ChunkSource[]): Promise<Map<string, ChunkSource>> {
  try {
    return await step.copy(sources);
  } catch (error) {
    // The file has changed meanwhile, and the old chunk was garbage-collected.
    if (error instanceof NodeError && error.code === "not_found") throw new Unfit();
    throw error;
  }
}

/** Returns false on a conflict. */
async function commit(tools: RewriteTools, number: number, { record, attributes }: OpenedAttributes, batch: Batch): Promise<boolean> {
  const isRelocation = batch.replaced.length > 0;
  const after = isRelocation ? { ...attributes, generation: relocatedGeneration(attributes.generation) } : attributes;
  const puts = batch.puts.filter(({ key }) => !isAttrKey(key));
  const result = await commitMoved(tools, {
    checks: [{ kind: "version", key: inodeKey(number), version: record.version }, ...batch.checks],
    puts: [...puts, inodePut(number, after)],
    isRelocation,
  });
  if (result === null) tools.mover.forget();
  return result?.ok === true;
}
