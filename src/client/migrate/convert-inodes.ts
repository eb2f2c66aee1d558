/**
 * The first pass over a namespace: regions with their chunks, extended attributes, and attributes. An inode's attributes summarize its other records, so
 * they are written last. The pass holds one batch in memory, and the node holds one batch of chunks twice.
 */

import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { chunkSource, decodeRegion, encodeRegion, inlineBytes, type StoredMap } from "#client/fs/records/composition.ts";
import { encodeInode, NO_NAMES, NO_REGIONS, withGenerations } from "#client/fs/records/inode-record.ts";
import { xattrSum } from "#client/fs/records/xattr-sum.ts";
import type { KeyedRecord } from "#client/fs/rewrite/rewrite-tools.ts";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { COMMIT_TARGET_BYTES, COMMIT_TARGET_CHUNKS, MIB } from "#common/protocol/limits.ts";
import { migratedChunkId } from "#common/protocol/model/migration.ts";
import { inodeOfKey, isAttrKey, isRegionKey, KEY_KIND_INODE, regionOfKey } from "#common/protocol/model/record-keys.ts";
import { convertChunk } from "./convert-chunk.ts";
import { decodeFormat1Inode, decodeFormat1Region, isFormat1 } from "./format1/records.ts";
import { type NamespaceRecords, RECORDS_PER_COMMIT, type Replacement } from "./namespace-records.ts";

/** A batch is committed once its chunks reach this size. With the last region, it bounds the extra disk space. */
const BATCH_CHUNK_BYTES = 32 * MIB;
/** Concurrent chunks overlap the node's fsyncs with encryption. Each takes up to 4 MiB of memory. */
const CHUNKS_IN_FLIGHT = 8;
/** The generation of every converted region. It is the same in every run, so attributes match regions that an earlier run converted. */
const GENERATION = 1;

export interface InodeEvents {
  onInode(): void;
  /** Plaintext bytes of a chunk that was re-encrypted. */
  onChunk(bytes: number): void;
  /** Bytes that need no re-encryption now: records, and the chunks of regions that an earlier run converted. */
  onPassed(bytes: number): void;
  onPaused(): void;
}

/** An inode whose attributes wait for the end of its records. */
interface OpenInode {
  readonly attributes: KeyedRecord;
  readonly xattrs: Map<Name, Uint8Array>;
  regionGenerations: readonly number[];
}

class Batch {
  readonly records: Replacement[] = [];
  readonly regions: (KeyedRecord & { readonly map: StoredMap })[] = [];
  /** The batch's chunks, by ChunkSource.key, each with one inode that uses it. */
  readonly chunks = new Map<string, { readonly ref: ChunkRef; readonly ino: number }>();
  #recordBytes = 0;
  #chunkBytes = 0;
  #references = 0;

  addRecord(replacement: Replacement): void {
    this.records.push(replacement);
    this.#recordBytes += replacement.plaintext.length;
  }

  addRegion(item: KeyedRecord, map: StoredMap): void {
    this.regions.push({ ...item, map });
    this.#recordBytes += item.record.value.length;
    for (const { source } of map.extents) {
      if (source.kind !== "chunk") continue;
      this.#references++;
      if (this.chunks.has(source.key)) continue;
      this.chunks.set(source.key, { ref: source.ref, ino: inodeOfKey(item.key) });
      this.#chunkBytes += source.ref.bytes;
    }
  }

  get isFull(): boolean {
    return (
      this.records.length + this.regions.length >= RECORDS_PER_COMMIT ||
      this.#recordBytes >= COMMIT_TARGET_BYTES ||
      this.#references >= COMMIT_TARGET_CHUNKS ||
      this.#chunkBytes >= BATCH_CHUNK_BYTES
    );
  }
}

export class InodePass {
  readonly #records: NamespaceRecords;
  readonly #events: InodeEvents;
  #batch = new Batch();
  #inode: OpenInode | null = null;

  constructor(records: NamespaceRecords, events: InodeEvents) {
    this.#records = records;
    this.#events = events;
  }

  /** @throws ConflictError, NodeError, TransportError */
  async run(): Promise<void> {
    for await (const item of this.#records.scan(KEY_KIND_INODE)) {
      this.#events.onPassed(item.record.value.length);
      if (this.#inode !== null && inodeOfKey(item.key) !== inodeOfKey(this.#inode.attributes.key)) this.#closeInode();
      if (this.#batch.isFull) await this.#commit();
      if (isAttrKey(item.key)) this.#inode = { attributes: item, xattrs: new Map(), regionGenerations: NO_REGIONS };
      else if (isRegionKey(item.key)) this.#addRegion(item);
      else this.#addXattr(item);
      if (this.#batch.isFull) await this.#commit();
    }
    this.#closeInode();
    await this.#commit();
  }

  #addRegion(item: KeyedRecord): void {
    const region = regionOfKey(item.key);
    if (this.#inode !== null) this.#inode.regionGenerations = withGenerations(this.#inode.regionGenerations, [region], GENERATION);
    const isOld = isFormat1(item.record);
    const map = this.#records.read(item, `region ${region}`, (bytes) =>
      isOld ? decodeFormat1Region(bytes) : decodeRegion(bytes, this.#records.name).map,
    );
    if (map === null) return;
    if (isOld) {
      this.#batch.addRegion(item, map);
      return;
    }
    this.#records.context.session.mayHaveLeftovers = true;
    this.#events.onPassed(map.coveredBytes - inlineBytes(map));
  }

  #addXattr(item: KeyedRecord): void {
    const plaintext = this.#records.read(item, "an extended attribute", (bytes) => bytes);
    if (plaintext === null) return;
    const valueOffset = 1 + plaintext.readUInt8(0);
    this.#inode?.xattrs.set(plaintext.toString("latin1", 1, valueOffset), plaintext.subarray(valueOffset));
    if (isFormat1(item.record)) this.#batch.addRecord({ ...item, plaintext });
  }

  #closeInode(): void {
    if (this.#inode === null) return;
    const { attributes: item, xattrs, regionGenerations } = this.#inode;
    this.#inode = null;
    this.#events.onInode();
    const old = this.#records.read(item, "the inode record", (bytes) => (isFormat1(item.record) ? decodeFormat1Inode(bytes) : null));
    if (old === null) return;
    const plaintext = encodeInode({
      ...old,
      fileId: this.#records.fileId(inodeOfKey(item.key)),
      generation: Math.max(old.generation, GENERATION),
      regionGenerations,
      xattrSum: xattrSum(xattrs),
      // The second pass adds each name.
      nameSum: NO_NAMES,
      flags: 0,
    });
    this.#batch.addRecord({ ...item, plaintext });
  }

  /** Stores the new chunks, commits the records that reference them, and only then releases the old chunks. */
  async #commit(): Promise<void> {
    const { records, regions, chunks } = this.#batch;
    this.#batch = new Batch();
    const { session } = this.#records.context;
    // This comes first, so that a resumed migration also needs space for only one batch.
    if (chunks.size > 0) await session.releaseLeftovers(() => this.#events.onPaused());
    const lost = await this.#convertChunks(chunks);
    const converted = regions.map(({ map, ...item }): Replacement => {
      for (const extent of map.extents) {
        const { source } = extent;
        // A lost chunk keeps its id: the node refuses a new reference to a chunk that it does not have.
        if (source.kind === "chunk" && !lost.has(source.key))
          extent.source = chunkSource({ ...source.ref, id: migratedChunkId(source.ref.id) });
      }
      return { ...item, ...encodeRegion(map, GENERATION) };
    });
    await this.#records.replace([...converted, ...records]);
    const oldIds = [...chunks.values()].map(({ ref }) => ref.id);
    await session.release(oldIds, () => this.#events.onPaused());
  }

  /** Returns the keys of the lost chunks. */
  async #convertChunks(chunks: Batch["chunks"]): Promise<Set<string>> {
    const { context, name } = this.#records;
    const lost = new Set<string>();
    await forEachConcurrently(chunks, CHUNKS_IN_FLIGHT, async ([key, { ref, ino }]) => {
      const outcome = await convertChunk(context.session, context.ring, ref, (what) => context.onCorrupt(name, ino, what));
      if (outcome === "lost") lost.add(key);
      if (outcome === "stored") this.#events.onChunk(ref.bytes);
    });
    return lost;
  }
}
