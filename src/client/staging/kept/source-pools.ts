/**
 * The namespace's other pools, from which a staging copies in place of fetching. The node's listing decides what the new pool gets: an
 * inode is copied only if its attributes are the listed ones, apart from the atime, and a chunk's id names its content. The pools are not
 * held, so they still give way to the new one. A pool that is corrupt or deleted only costs a fetch.
 */
import { join } from "node:path";
import type { StagedChunk, StagedChunkSource } from "#client/cache/disk/staging-disk.ts";
import { isOfNamespace, type Origin } from "#client/cache/kept/kept-record.ts";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { FileId } from "#client/crypto/file-id.ts";
import { carriedFileId } from "#client/crypto/record-seal.ts";
import type { InodeAttributes } from "#client/fs/records/inode-record.ts";
import { messageOf } from "#common/message-of.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { isReadOverdue } from "#ffi/librt/timed-read.ts";
import { PoolFiles } from "../data/pool-files.ts";
import type { RecordSources } from "../fetch/walk.ts";
import { type Manifest, ManifestError } from "../manifest/manifest.ts";
import { type CopiedInode, readAccessed, readWhole } from "../manifest/put-whole.ts";
import { StagedChunks } from "../serve/staged-chunks.ts";
import type { KeeperOptions } from "./keeper-options.ts";
import { KeptPool } from "./kept-pool.ts";
import type { CatalogEntry, Content } from "./pool-catalog.ts";

/** The snapshots that are used for one path. The second serves if the first is corrupt, or is deleted. */
const SNAPSHOTS_MAX = 2;
/** Each source takes four descriptors. */
const OVERLAPPING_MAX = 128;
/** Pools of other paths share data only after a rename, a copy or a link. Opening all of them for each of many shards would be quadratic. */
const OTHERS_MAX = 4;
/** SQLite's cache for the manifests of all sources together. */
const CACHE_KIB = 16_384;

interface Choice extends Content {
  readonly id: string;
}

const contains = (top: string, path: string): boolean => top === "/" || `${path}/`.startsWith(`${top}/`);

/** Chooses the pools that contain the dataset or a part of it, those of the nearest snapshot first, and the largest of the others. */
function choose(entries: readonly CatalogEntry[], origin: Origin, path: string): { overlapping: Choice[]; others: Choice[] } {
  const distance = ({ snapshot }: Content): number => Math.abs(snapshot.createdMs - origin.snapshot.createdMs);
  const nearest = entries
    .flatMap(({ id, content }) => (content === null ? [] : { id, ...content }))
    .sort((a, b) => distance(a) - distance(b));
  const [overlapping, others]: [Choice[], Choice[]] = [[], []];
  for (const [other, pools] of Map.groupBy(nearest, (pool) => pool.path)) {
    if (contains(other, path) || contains(path, other)) for (const pool of pools.slice(0, SNAPSHOTS_MAX)) overlapping.push(pool);
    else others.push(pools[0] as Choice);
  }
  return {
    overlapping: overlapping.sort((a, b) => distance(a) - distance(b) || b.bytes - a.bytes).slice(0, OVERLAPPING_MAX),
    others: others.sort((a, b) => b.bytes - a.bytes).slice(0, OTHERS_MAX),
  };
}

export class SourcePools implements RecordSources, StagedChunkSource, Disposable {
  readonly bytes = 0;
  /** The paths of the pools that overlap the dataset, and should be evicted last. */
  readonly spared: string[] = [];
  readonly #pools = new Map<Manifest, KeptPool>();
  readonly #chunks = new StagedChunks(new PoolFiles(""), ({ manifest }) => this.#fail(manifest));

  static async open(
    { settings, keys, log }: KeeperOptions,
    entries: readonly CatalogEntry[],
    origin: Origin,
    path: string,
  ): Promise<SourcePools> {
    const sources = new SourcePools();
    const { overlapping, others } = choose(entries, origin, path);
    const chosen = [...overlapping, ...others];
    for (const choice of chosen) {
      let pool: KeptPool | null = null;
      try {
        pool = await KeptPool.open(join(settings.path, choice.id), (record) => isOfNamespace(record, origin), keys);
        if (pool === null || (await pool.health()) === "corrupt") continue;
        const manifest = await pool.openManifest();
        manifest.limitCache(Math.ceil(CACHE_KIB / Math.max(chosen.length, OTHERS_MAX)));
        if (overlapping.includes(choice)) sources.spared.push(pool.path);
        sources.#add(manifest, pool);
        pool = null;
      } catch (error) {
        log.debug({ cause: messageOf(error).replaceAll(choice.id, "...") }, "nothing is copied from a kept pool that cannot be opened");
      } finally {
        await pool?.close();
      }
    }
    for (const manifest of [...sources.#pools.keys()].reverse()) sources.#chunks.add(manifest);
    return sources;
  }

  #add(manifest: Manifest, pool: KeptPool): void {
    const { id, key, protection, filesPath } = pool;
    manifest.kept = { id, key, protection, filesPath, isHeld: true, hold() {}, report: () => pool.report() };
    this.#pools.set(manifest, pool);
  }

  hasDirectory(ino: number, fileId: FileId): boolean {
    const isSame = (record: StoredRecord | null): true | null => (record !== null && carriedFileId(record.value) === fileId) || null;
    return this.#first(ino, (manifest) => manifest.inode(ino) && isSame(manifest.records.get(inodeKey(ino)))) !== null;
  }

  copyOf(ino: number, attr: StoredRecord, attributes: InodeAttributes): CopiedInode | null {
    return this.#first(ino, (manifest) => {
      const row = manifest.inode(ino);
      if (row?.version !== attr.version) return row && readAccessed(manifest, row, attr, attributes);
      const copy = readWhole(manifest, row);
      // A namespace that was recovered, or created again, repeats its numbers and versions.
      if (Buffer.compare(copy.records[0]?.record.value ?? new Uint8Array(), attr.value) === 0) return copy;
      copy.inline?.fill(0);
      return null;
    });
  }

  #first<T>(ino: number, read: (manifest: Manifest) => T | null): T | null {
    for (const manifest of this.#pools.keys()) {
      try {
        const found = manifest.inodeFilter.mayHave(ino) ? read(manifest) : null;
        if (found !== null) return found;
      } catch (error) {
        if (!(error instanceof ManifestError)) throw error;
        this.#fail(manifest);
      }
    }
    return null;
  }

  find(ref: ChunkRef): StagedChunk | null {
    const chunk = this.#chunks.find(ref);
    const [manifest, pool] = (chunk && this.#pools.entries().find(([{ closed }]) => closed === chunk.released)) ?? [];
    if (manifest === undefined || pool?.isGone !== true) return chunk;
    // A read would count as a fault of the disk.
    this.#drop(manifest);
    return this.find(ref);
  }

  #fail(manifest: Manifest): void {
    if (!isReadOverdue()) this.#pools.get(manifest)?.report();
    this.#drop(manifest);
  }

  #drop(manifest: Manifest): void {
    this.#pools.delete(manifest);
    this.#chunks.remove(manifest);
    manifest.close();
  }

  /** Nothing is copied afterwards. */
  [Symbol.dispose](): void {
    for (const manifest of this.#pools.keys()) this.#drop(manifest);
  }
}
