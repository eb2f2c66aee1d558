/** The parts of a step that moves bytes of one file to new chunks: it borrows space, uploads the copies, and commits them. */
import type { Inode } from "../../inodes/inode.ts";
import type { NamespaceCache } from "../../inodes/namespace.ts";
import { FsError } from "../../posix/errno.ts";
import type { BlockFetcher } from "../../read/fetch.ts";
import type { ChunkSource } from "../../records/composition.ts";
import { type NodeCalls, toFsError } from "../../shard/node-calls.ts";
import type { Loan, SpareLoans } from "../../space/spare-loans.ts";
import type { WriteSpace } from "../../space/write-space.ts";
import { commitRelocation, isKnown } from "./commit-relocation.ts";
import { copyPieces } from "./copy-pieces.ts";
import type { Piece, Relocation } from "./relocation.ts";
import type { Goal } from "./selection.ts";
import { chunkCost } from "./survey.ts";

/** A mount's own compaction waits this long for spare space, and then tries again later. */
const SPARE_TIMEOUT_MS = 30_000;
/** Commits that other mounts may overtake in one step. The copies stay valid, so another attempt uploads nothing. */
const CONFLICTS_MAX = 3;

export interface CompactionTools {
  readonly calls: Pick<NodeCalls, "call">;
  readonly cache: BlockFetcher;
  readonly space: WriteSpace;
  readonly stop: AbortSignal;
  readonly loans: SpareLoans;
}

/** Gets the bytes copied so far, and their total. */
export type OnStep = (done: number, total: number) => Promise<void>;

export class FileCopier {
  readonly #tools: CompactionTools;
  readonly #namespace: NamespaceCache;
  readonly #number: number;
  readonly #disturbsWriters: boolean;
  /** The copies since the last release. The node holds a chunk once for each upload, also for two of equal content. */
  readonly #held: ChunkSource[] = [];
  /** The keys of the copies that records have gained. */
  readonly #added = new Set<string>();

  /** `disturbsWriters`: see FileCompaction. */
  constructor(tools: CompactionTools, namespace: NamespaceCache, number: number, disturbsWriters: boolean) {
    this.#tools = tools;
    this.#namespace = namespace;
    this.#number = number;
    this.#disturbsWriters = disturbsWriters;
  }

  /** Waits for the space of a step that copies at least `minBytes`. `onWait` lets a command end the wait. */
  borrow(goal: Goal, bytes: number, minBytes: number, onWait: () => Promise<void>): Promise<Loan> {
    const { loans, stop } = this.#tools;
    const endMs = performance.now() + SPARE_TIMEOUT_MS;
    const borrowing = loans.borrow(this.#namespace.shard.name, chunkCost(bytes), chunkCost(minBytes), async (awaited) => {
      stop.throwIfAborted();
      // Unmounts and refused writes wait for a mount's own compactions, and a backup can take hours.
      if (goal === "bounded" && (awaited === "backup" || performance.now() >= endMs)) throw new FsError("EAGAIN");
      await onWait();
    });
    return borrowing.catch((error: unknown) => Promise.reject(toFsError(error, "borrowing space for a compaction")));
  }

  /** Call it after each long wait: the inode may have been recalled or evicted. */
  async inode(): Promise<Inode> {
    this.#tools.stop.throwIfAborted();
    const known = this.#namespace.peek(this.#number);
    if (known?.isFreed === true) throw new FsError("ESTALE");
    const isCurrent = (inode: Inode): boolean => isKnown(this.#namespace, inode) && this.#namespace.isCurrent(inode);
    const inode = known !== undefined && isCurrent(known) ? known : await this.#namespace.fetch(this.#number);
    if (!(this.#disturbsWriters ? isKnown(this.#namespace, inode) : isCurrent(inode))) throw new FsError("EBUSY");
    return inode;
  }

  /** See WriteSpace.borrow. */
  credit(bytes: number): Promise<Disposable> {
    return this.#tools.space.borrow(this.#namespace, this.#number, chunkCost(bytes));
  }

  /** Call it before copy(). Disposing of the result releases the copies that no record has gained. */
  holding(): Disposable {
    const release = (): void => {
      const unused = this.#held.splice(0).filter(({ key }) => !this.#added.delete(key));
      this.#namespace.shard.releaseChunks(unused.map(({ ref }) => ref));
    };
    return { [Symbol.dispose]: release };
  }

  /** Uploads a chunk of these pieces. */
  async copy(content: readonly Piece[]): Promise<ChunkSource> {
    this.#tools.stop.throwIfAborted();
    const copy = await copyPieces(this.#tools.cache, this.#namespace.shard.keysName, content);
    this.#held.push(copy);
    return copy;
  }

  /** Points these regions at copies. */
  async commit(regions: readonly number[], relocation: Relocation): Promise<void> {
    for (let left = regions, conflicts = 0; left.length > 0;) {
      const inode = await this.inode();
      const done = await inode.locked(() => commitRelocation(this.#namespace, inode, left, relocation));
      if (done === null && ++conflicts > CONFLICTS_MAX) throw new FsError("EBUSY");
      for (const key of done?.added ?? []) this.#added.add(key);
      left = left.slice(done?.count ?? 0);
      this.#namespace.trimContents();
    }
  }
}
