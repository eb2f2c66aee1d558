/** One compaction of a file. It goes in steps, each of which frees some chunks, so it needs little space and an interruption loses little. */
import { batchesOf } from "#common/async/batches.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { Inode } from "../../inodes/inode.ts";
import type { NamespaceCache } from "../../inodes/namespace.ts";
import { FsError } from "../../posix/errno.ts";
import type { BlockFetcher } from "../../read/fetch.ts";
import { loadRegionList, REGIONS_PER_RESPONSE } from "../../read/regions.ts";
import type { ChunkSource } from "../../records/composition.ts";
import type { NodeCalls } from "../../shard/node-calls.ts";
import type { WriteSpace } from "../../space/write-space.ts";
import { commitRelocation, isKnown } from "./commit-relocation.ts";
import { copyPieces, lengthOf, packed } from "./copy-pieces.ts";
import { type Piece, Relocation } from "./relocation.ts";
import { type Goal, gainOf, keptChunks, liveBytesOf, sharedChunks, sparseChunks } from "./selection.ts";
import { type ChunkUse, chunkCost, surveyStored } from "./survey.ts";

/** The bytes that one step copies. Each step of a randomly written file replaces most of its records, so smaller ones cost more. */
const STEP_MAX_BYTES = 32 * MIB;
/** A step leaves the rest of the free space to writers, unless a single chunk needs more. */
const STEP_FREE_PART = 1 / 4;
/** Copies of shared chunks free nothing for now, so they leave this part of a quota or disk alone. */
const RESERVED_PART = 1 / 8;
/** Commits that other mounts may overtake in one step. The copies stay valid, so another attempt uploads nothing. */
const CONFLICTS_MAX = 3;

export interface CompactionTools {
  readonly calls: Pick<NodeCalls, "call">;
  readonly cache: BlockFetcher;
  readonly space: WriteSpace;
  readonly stop: AbortSignal;
  /** A copy takes space at the node from now on. */
  readonly onCopied: () => void;
}

export interface CompactionResult {
  copiedBytes: number;
  freedBytes: number;
  /** Dead bytes in chunks that snapshots or other files keep. */
  sharedBytes: number;
}

export class FileCompaction {
  readonly #tools: CompactionTools;
  readonly #namespace: NamespaceCache;
  readonly #number: number;
  readonly #disturbsWriters: boolean;

  /** `disturbsWriters`: it also runs while other mounts write the file. Each of its commits recalls their caches. */
  constructor(tools: CompactionTools, namespace: NamespaceCache, number: number, disturbsWriters = false) {
    this.#disturbsWriters = disturbsWriters;
    this.#tools = tools;
    this.#namespace = namespace;
    this.#number = number;
  }

  /** `onStep` gets the bytes copied so far, and their total. @throws FsError; EBUSY if another mount is writing the file, or it is staged */
  async run(goal: Goal, onStep?: (done: number, total: number) => Promise<void>): Promise<CompactionResult> {
    const { shard } = this.#namespace;
    const survey = await surveyStored(shard, await this.#inode());
    const sparse = sparseChunks(survey, goal);
    const result = { copiedBytes: 0, freedBytes: 0, sharedBytes: 0 };
    if (sparse.length === 0) return result;
    const [shared, { freeBytes, totalBytes }] = await Promise.all([sharedChunks(this.#tools.calls, shard.name, sparse), shard.statfs()]);
    const chosen = sparseChunks(survey, goal, keptChunks(shared, freeBytes - totalBytes * RESERVED_PART));
    const total = liveBytesOf(chosen);
    result.sharedBytes = gainOf([...shared]);
    for (const step of stepsOf(chosen, () => Math.min(STEP_MAX_BYTES, (freeBytes + result.freedBytes) * STEP_FREE_PART))) {
      result.copiedBytes += await this.#replace(step);
      result.freedBytes += gainOf(step.filter((use) => !shared.has(use)));
      await onStep?.(result.copiedBytes, total);
    }
    return result;
  }

  /** Call it after each long wait: the inode may have been recalled or evicted. */
  async #inode(): Promise<Inode> {
    this.#tools.stop.throwIfAborted();
    const known = this.#namespace.peek(this.#number);
    if (known?.isFreed === true) throw new FsError("ESTALE");
    const isCurrent = (inode: Inode): boolean => isKnown(this.#namespace, inode) && this.#namespace.isCurrent(inode);
    const inode = known !== undefined && isCurrent(known) ? known : await this.#namespace.fetch(this.#number);
    if (!(this.#disturbsWriters ? isKnown(this.#namespace, inode) : isCurrent(inode))) throw new FsError("EBUSY");
    return inode;
  }

  /** Returns the bytes copied. */
  async #replace(chunks: readonly ChunkUse[]): Promise<number> {
    const { cache, space, stop, onCopied } = this.#tools;
    const { shard } = this.#namespace;
    const regions = [...new Set(chunks.flatMap((use) => use.regions))].sort((a, b) => a - b);
    const pieces = await this.#livePieces(new Set(chunks.map(({ source }) => source.key)), regions);
    if (pieces.length === 0) return 0;
    using _credit = await space.borrow(this.#namespace, this.#number, chunkCost(lengthOf(pieces)));
    const relocation = new Relocation();
    const held: ChunkSource[] = [];
    const added = new Set<string>();
    try {
      for (const content of packed(pieces)) {
        stop.throwIfAborted();
        const copy = await copyPieces(cache, shard.keysName, content);
        held.push(copy);
        relocation.add(content, copy);
        onCopied();
      }
      await this.#commit(regions, relocation, added);
    } finally {
      // The node holds a chunk once for each upload, also for two of equal content.
      shard.releaseChunks(held.filter(({ key }) => !added.delete(key)).map(({ ref }) => ref));
    }
    return lengthOf(pieces);
  }

  /** In the order of the file, so that a stream reads the copies with few requests. */
  async #livePieces(keys: ReadonlySet<string>, regions: readonly number[]): Promise<Piece[]> {
    const pieces: Piece[] = [];
    for (const some of batchesOf(regions, REGIONS_PER_RESPONSE)) {
      const inode = await this.#inode();
      await loadRegionList(this.#namespace, inode, some);
      for (const { start, end, source, offset } of some.flatMap((region) => inode.content.storedRegion(region).extents))
        if (source.kind === "chunk" && keys.has(source.key)) pieces.push({ source, offset, length: end - start });
      this.#namespace.trimContents();
    }
    return pieces;
  }

  /** `added` receives the keys of the chunks that records have gained, also before a failure. */
  async #commit(regions: readonly number[], relocation: Relocation, added: Set<string>): Promise<void> {
    for (let left = regions, conflicts = 0; left.length > 0; ) {
      const inode = await this.#inode();
      const done = await inode.locked(() => commitRelocation(this.#namespace, inode, left, relocation));
      if (done === null && ++conflicts > CONFLICTS_MAX) throw new FsError("EBUSY");
      for (const key of done?.added ?? []) added.add(key);
      left = left.slice(done?.count ?? 0);
      this.#namespace.trimContents();
    }
  }
}

function* stepsOf(chunks: readonly ChunkUse[], maxBytes: () => number): Generator<ChunkUse[]> {
  let step: ChunkUse[] = [];
  let bytes = 0;
  for (const use of chunks) {
    if (step.length > 0 && bytes + use.liveBytes > maxBytes()) {
      yield step;
      [step, bytes] = [[], 0];
    }
    step.push(use);
    bytes += use.liveBytes;
  }
  if (step.length > 0) yield step;
}
