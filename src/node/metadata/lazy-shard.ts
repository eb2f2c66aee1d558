/**
 * Opens shards on demand: each needs descriptors and megabytes, and a tenant may have thousands of namespaces. The first call opens a shard
 * synchronously, in a few milliseconds. It closes when idle, or when another shard needs its slot.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Delta } from "#common/protocol/messages.ts";
import type { TenantQueue } from "#common/transport/rpc-server/fair-scheduler.ts";
import type {
  ChunkSize,
  ChunkSums,
  CommitOutcome,
  CommitRequest,
  NewChunks,
  ScrubPosition,
  Shard,
  ShardEvent,
  ShardReader,
  ShardState,
  ShardTotals,
  ShardUsage,
} from "./engine.ts";

const IDLE_MS = 60_000;
const IDLE_CHECK_MS = 1_000;
/** Each close blocks the event loop for some milliseconds. */
const CLOSED_AT_ONCE_MAX = 1;
/** Timeout for getting a slot when all open shards are busy. */
const PLACE_TIMEOUT_MS = 10_000;
const PLACE_POLL_MS = 5;

export interface ClosableShard extends Shard {
  /** The shard has background work. */
  readonly isBusy: boolean;
  /** It is returning space to the disk. Closing interrupts that until the next open. */
  readonly isShrinking: boolean;
  /** See DatabaseFile. */
  readonly rewriteGainBytes: number;
  /** Applies one batch of other nodes' entries from the shared log. Returns whether more may remain. */
  follow(): boolean;
  /** See ShardCopies. */
  freeze(): number;
  thaw(): boolean;
  close(): Promise<void>;
}

/** The open shards of one engine. */
export class OpenShards {
  readonly #max: number;
  /** Unordered. Eviction picks by the time of last use. */
  readonly #open = new Set<LazyShard>();
  readonly #timer: ReturnType<typeof setInterval>;

  constructor(max: number) {
    this.#max = max;
    this.#timer = setInterval(() => this.#closeIdle(), IDLE_CHECK_MS);
    this.#timer.unref();
  }

  get count(): number {
    return this.#open.size;
  }

  added(shard: LazyShard): void {
    this.#open.add(shard);
  }

  removed(shard: LazyShard): void {
    this.#open.delete(shard);
  }

  /** Closes idle shards until at most `count` are open, if enough are idle. */
  async closeTo(count: number): Promise<void> {
    for (const shard of [...this.#open]) {
      if (this.#open.size <= count) return;
      if (shard.isIdle) await shard.evict();
    }
  }

  get max(): number {
    return this.#max;
  }

  /** null if a slot is free. Otherwise resolves when one may be. @throws NodeError "io" */
  place(): Promise<void> | null {
    return this.#open.size < this.#max ? null : this.#makePlace();
  }

  async #makePlace(): Promise<void> {
    const deadline = performance.now() + PLACE_TIMEOUT_MS;
    while (this.#open.size >= this.#max) {
      let oldest: LazyShard | null = null;
      for (const shard of this.#open) if (shard.isIdle && (oldest === null || shard.usedMs < oldest.usedMs)) oldest = shard;
      if (oldest !== null) await oldest.evict();
      else if (performance.now() > deadline)
        throw new NodeError("io", `${this.#max} namespaces are in use at once; raise the node's limit of open files`);
      else await Bun.sleep(PLACE_POLL_MS);
    }
  }

  #closeIdle(): void {
    const before = performance.now() - IDLE_MS;
    let left = CLOSED_AT_ONCE_MAX;
    for (const shard of this.#open) {
      if (left === 0 || !shard.isIdle || shard.isShrinking || shard.usedMs >= before) continue;
      left--;
      void shard.evict();
    }
  }

  close(): void {
    clearInterval(this.#timer);
  }
}

/** Whether unreferenced chunks are waiting for their grace period to end. */
function hasLoose(shard: ClosableShard): boolean {
  try {
    return (shard.looseChunks(0, 1) as Uint8Array[]).length > 0;
  } catch {
    return true;
  }
}

const EMPTY: ShardTotals = {
  usage: { inodes: 0, bytes: 0 },
  sums: { chargedBytes: 0, countedBytes: 0, isSized: true },
  keptBytes: 0,
  snapshots: 0,
  isHeld: false,
};

export class LazyShard implements Shard {
  readonly #shards: OpenShards;
  readonly #make: () => ClosableShard;
  readonly #onFirst: (shard: LazyShard, recoveredSeq: number) => void;
  #shard: ClosableShard | null = null;
  /** Opening counts against this queue's time slices. */
  readonly #tenantQueue: TenantQueue | null;
  #closing: Promise<void> | null = null;
  #ended = false;
  /** Calls in flight. */
  #users = 0;
  /** performance.now() of its last use. */
  usedMs = 0;
  #hasLoose = false;
  #rewriteGainBytes = 0;
  /** What it returns while it is closed, without being reopened. */
  #totals: ShardTotals | null = null;
  /** The sequence number at the first open. Later deltas belong to this run. */
  #recoveredSeq: number | null = null;
  /** Set while a backup copies the file through a hard link. Gives the shard its own file before it is opened. */
  #separate: (() => Promise<void>) | null = null;

  /** `onFirst` runs inside the call that first opens the shard. `isNew`: the shard was just created, and is empty. */
  constructor(
    shards: OpenShards,
    make: () => ClosableShard,
    onFirst: (shard: LazyShard, recoveredSeq: number) => void,
    tenantQueue: TenantQueue | null = null,
    isNew = false,
  ) {
    if (isNew) this.#totals = EMPTY;
    this.#tenantQueue = tenantQueue;
    this.#shards = shards;
    this.#make = make;
    this.#onFirst = onFirst;
  }

  get isIdle(): boolean {
    return this.#users === 0 && this.#closing === null && this.#shard?.isBusy !== true;
  }

  get isShrinking(): boolean {
    return this.#shard?.isShrinking === true;
  }

  /** It does not open the shard, so it is 0 before the first use. */
  get rewriteGainBytes(): number {
    return this.#shard?.rewriteGainBytes ?? this.#rewriteGainBytes;
  }

  /** False until this process has replayed the shard's journal. */
  get wasOpened(): boolean {
    return this.#recoveredSeq !== null;
  }

  get isOpen(): boolean {
    return this.#shard !== null;
  }
  /** Pending while the shard closes. */
  get closing(): Promise<void> | null {
    return this.#closing;
  }

  /**
   * Freezes the files until thaw(): an open shard's as ShardCopies describes, a closed shard's entirely. A closed shard can still be
   * opened, after `separate` has given it its own file. @throws NodeError
   */
  freeze(separate: () => Promise<void>): number {
    if (this.#shard !== null) return this.#shard.freeze();
    let isUnderWay: Promise<void> | null = null;
    this.#separate = () => {
      isUnderWay ??= separate().finally(() => {
        isUnderWay = null;
      });
      return isUnderWay.then(() => {
        this.#separate = null;
      });
    };
    return 0;
  }
  /** For a shard that was open when frozen. False if its files changed anyway. */
  thaw(): boolean {
    return this.#shard?.thaw() ?? false;
  }

  /** Closes the shard until its next use. A failure surfaces when it is reopened. */
  evict(): Promise<void> {
    const shard = this.#shard;
    if (shard === null) return this.#closing ?? Promise.resolve();
    this.#shard = null;
    this.#hasLoose = hasLoose(shard);
    this.#rewriteGainBytes = shard.rewriteGainBytes;
    this.#totals = shard.totals();
    this.#closing = shard
      .close()
      .catch(() => undefined)
      .then(() => {
        this.#closing = null;
        this.#shards.removed(this);
      });
    return this.#closing;
  }

  /** Closes the shard permanently, after the work in flight. */
  async end(): Promise<void> {
    this.#ended = true;
    await this.evict();
  }

  #use<T>(work: (shard: ClosableShard) => MaybePromise<T>): MaybePromise<T> {
    const shard = this.#shard ?? this.#open();
    if (shard instanceof Promise) return shard.then(() => this.#use(work));
    this.usedMs = performance.now();
    const result = work(shard);
    if (!(result instanceof Promise)) return result;
    this.#users++;
    const done = (): void => {
      this.#users--;
    };
    result.then(done, done);
    return result;
  }

  /** If this returns a promise, retry after it settles. */
  #open(): ClosableShard | Promise<void> {
    if (this.#ended) throw new NodeError("not_found", "the namespace was deleted, or the node is stopping");
    const tenantQueue = this.#tenantQueue;
    const wait =
      this.#closing ?? this.#separate?.() ?? (tenantQueue !== null && !tenantQueue.mayRun ? tenantQueue.ready() : this.#shards.place());
    if (wait !== null) return wait;
    const shard = tenantQueue === null ? this.#make() : tenantQueue.run(this.#make);
    this.#shard = shard;
    this.#shards.added(this);
    if (this.#recoveredSeq === null) {
      this.#recoveredSeq = (shard.state() as ShardState).recoveredSeq;
      this.#onFirst(this, this.#recoveredSeq);
    }
    return shard;
  }

  get(keys: readonly Uint8Array[], maxBytes?: number): ReturnType<Shard["get"]> {
    return this.#use((shard) => shard.get(keys, maxBytes));
  }
  range(from: Uint8Array, to: Uint8Array | null, limit: number, maxBytes: number): ReturnType<Shard["range"]> {
    return this.#use((shard) => shard.range(from, to, limit, maxBytes));
  }
  inode(ino: number, region0MaxBytes: number): ReturnType<Shard["inode"]> {
    return this.#use((shard) => shard.inode(ino, region0MaxBytes));
  }
  lookup(key: Uint8Array, region0MaxBytes: number): ReturnType<Shard["lookup"]> {
    return this.#use((shard) => shard.lookup(key, region0MaxBytes));
  }
  list(dir: number, after: Uint8Array, limit: number, maxBytes: number, region0MaxBytes: number | null): ReturnType<Shard["list"]> {
    return this.#use((shard) => shard.list(dir, after, limit, maxBytes, region0MaxBytes));
  }
  snapshots(): ReturnType<Shard["snapshots"]> {
    return this.#use((shard) => shard.snapshots());
  }
  inSnapshot<T>(id: number, read: (reader: ShardReader) => MaybePromise<T>): MaybePromise<T> {
    return this.#use((shard) => shard.inSnapshot(id, read));
  }
  commit(request: CommitRequest): Promise<CommitOutcome> {
    // For an open shard this returns the shard's own promise, so a commit has no extra wait.
    try {
      return Promise.resolve(this.#use((shard) => shard.commit(request)));
    } catch (error) {
      return Promise.reject(error);
    }
  }
  /** Applies other nodes' entries from the shared log. */
  async follow(): Promise<void> {
    while (await this.#use((shard) => shard.follow())) await new Promise((resolve) => setImmediate(resolve));
  }
  /** Copies the database into a new file. @returns the sequence number of its last delta @throws NodeError */
  async copyTo(path: string): Promise<number> {
    return await this.#use((shard) => shard.copyTo(path));
  }
  fileBytes(): MaybePromise<number> {
    return this.#use((shard) => shard.fileBytes());
  }
  async sync(): Promise<number> {
    return await this.#use((shard) => shard.sync());
  }
  /** Keeps the shard open while it has listeners. */
  watch(listener: (event: ShardEvent) => void): () => void {
    const stop = this.#use((shard) => shard.watch(listener));
    if (stop instanceof Promise) throw new NodeError("io", "the shard is not open");
    this.#users++;
    return () => {
      this.#users--;
      stop();
    };
  }
  state(): MaybePromise<ShardState> {
    return this.#use((shard) => {
      const state = shard.state() as ShardState;
      return { ...state, recoveredSeq: this.#recoveredSeq ?? state.recoveredSeq };
    });
  }
  async skipNumbers(): Promise<void> {
    await this.#use((shard) => shard.skipNumbers());
  }
  async grantInos(count: number): Promise<{ first: number; count: number }> {
    return await this.#use((shard) => shard.grantInos(count));
  }
  totals(): ShardTotals | null {
    return this.#shard === null ? this.#totals : this.#shard.totals();
  }
  /** Like chunkSums, it does not count as a use: each scrape of the metrics asks all shards, and none would ever be idle. */
  usage(): MaybePromise<ShardUsage> {
    return this.#shard?.usage() ?? this.#totals?.usage ?? this.#use((shard) => shard.usage());
  }
  keptBytes(): MaybePromise<number> {
    return this.#shard?.keptBytes() ?? this.#totals?.keptBytes ?? this.#use((shard) => shard.keptBytes());
  }
  growth(delta: Delta): ReturnType<Shard["growth"]> {
    return this.#use((shard) => shard.growth(delta));
  }
  historyUsage(): ReturnType<Shard["historyUsage"]> {
    return this.#use((shard) => shard.historyUsage());
  }
  newChunks(puts: Delta["puts"]): MaybePromise<NewChunks> {
    return this.#use((shard) => shard.newChunks(puts));
  }
  holdsChunk(id: Uint8Array, graceMs: number): MaybePromise<boolean> {
    return this.#use((shard) => shard.holdsChunk(id, graceMs));
  }
  referencedChunks(part: number, after?: Uint8Array): MaybePromise<Uint8Array[]> {
    return this.#use((shard) => shard.referencedChunks(part, after));
  }
  chunkSums(): MaybePromise<ChunkSums> {
    return this.#shard?.chunkSums() ?? this.#totals?.sums ?? this.#use((shard) => shard.chunkSums());
  }
  chunkRows(ids: readonly Uint8Array[]): ReturnType<Shard["chunkRows"]> {
    return this.#use((shard) => shard.chunkRows(ids));
  }
  chunkRange(after: Uint8Array, until: Uint8Array | null, limit: number): ReturnType<Shard["chunkRange"]> {
    return this.#use((shard) => shard.chunkRange(after, until, limit));
  }
  searchUnsized(): MaybePromise<Uint8Array[]> {
    return this.#use((shard) => shard.searchUnsized());
  }
  async correctChunks(corrections: readonly ChunkSize[]): Promise<void> {
    await this.#use((shard) => shard.correctChunks(corrections));
  }
  chunkCount(): MaybePromise<number> {
    return this.#use((shard) => shard.chunkCount());
  }
  /** A shard that had none when it closed is not reopened. */
  looseChunks(graceMs: number, limit: number): MaybePromise<Uint8Array[]> {
    if (this.#shard === null && !this.#hasLoose) return [];
    return this.#use((shard) => shard.looseChunks(graceMs, limit));
  }
  async forgetChunks(ids: readonly Uint8Array[]): Promise<void> {
    await this.#use((shard) => shard.forgetChunks(ids));
  }
  async forgetSession(session: Uint8Array): Promise<void> {
    await this.#use((shard) => shard.forgetSession(session));
  }
  scrub(from: ScrubPosition | null): ReturnType<Shard["scrub"]> {
    return this.#use((shard) => shard.scrub(from));
  }
  async *verify(onChunk: (id: Uint8Array) => void): AsyncGenerator<string> {
    const lines = await this.#use((shard) => shard.verify(onChunk));
    this.#users++;
    try {
      yield* lines;
    } finally {
      this.#users--;
    }
  }
}
