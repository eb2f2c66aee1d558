/**
 * Moves chunks between the L1 arena and the storage nodes, on a pool of Workers. This is the entry to src/transfer.
 *
 * put and get take cell numbers, so no content is copied between threads. Each job goes to the Worker with most free capacity
 * (worker-thread.ts, chunk-worker.ts), or waits in a FIFO queue that is bounded by the cells that jobs hold. In the Worker,
 * chunk-pipeline.ts encrypts or decrypts, and data-connection.ts picks the route: a fabric (rdma-path.ts), another node of the cluster
 * (other-nodes.ts), or TLS to the tenant's owner, which is also the fallback.
 *
 * A round trip to a Worker costs 36 us, as much as a small transfer. So a few small transfers at a time run on the calling thread, over its
 * own connection.
 *
 * The Workers also write the replies to large reads to the kernel (../process/reply-slots.ts).
 */
import { availableParallelism } from "node:os";
import { type ChunkKeyName, type ChunkRef, chunkRefOf } from "../crypto/chunk-seal.ts";
import { type KeyMaterial, KeyRing } from "../crypto/key-ring.ts";
import { ReplySlots, type ReplyWorkers } from "../process/reply-slots.ts";
import { TransportError } from "../protocol/errors.ts";
import type { TlsIdentity } from "../transport/transport.ts";
import type { ChunkNode, PutTarget } from "./chunk-node.ts";
import { ChunkPipeline, type PipelineBuffers, SMALL_BLOCKS_MAX, type Upload } from "./chunk-pipeline.ts";
import { DataConnection, type NodeSettings } from "./data-connection.ts";
import { rotatedFor } from "./fabric-candidates.ts";
import { sumCounts, TransferCounts, type TransferTotals } from "./transfer-counts.ts";
import type { Job, JobKind, JobLimits } from "./worker-messages.ts";
import { spawnChunkWorker, type WorkerLike, WorkerThread } from "./worker-thread.ts";

/**
 * For each Worker: 4 whole-chunk puts (17 MiB) keep a connection busy during encryption, plus 16 small transfers (2 MiB). Gets need no
 * memory but their cells, and 32 MiB of them in flight hide the latency of the node's disk or object store.
 */
const WORKER_LIMITS: JobLimits = { put: 4, get: 32, small: 16 };
/**
 * For all Workers together. A node writes four of a tenant's chunks at a time, and they tend to complete together, so its disk idles unless
 * the next four have arrived.
 */
const PUTS_MIN = 8;
/** Concurrent small transfers on the calling thread. More would delay its request loop. */
const INLINE_IN_FLIGHT_MAX = 2;
/**
 * The same with one Worker, that is on two cores. Applications and Worker share the other core, so the round trip buys no parallelism. It
 * covers a data loader's eight readers and their prefetches.
 */
const INLINE_IN_FLIGHT_ONE_WORKER_MAX = 16;
const INLINE_BUFFERS: PipelineBuffers = { large: 0, small: INLINE_IN_FLIGHT_ONE_WORKER_MAX };
/** Up to 8 MiB of the arena are resident before their use. A page fault takes 2 ms for a huge page that a hypervisor has yet to provide. */
const POPULATED_CELLS = 128;
/** More Workers than this don't help one mount, and each costs a connection and 19 MiB. */
const WORKERS_MAX = 8;
/** A Worker that keeps dying is given up after this many restarts within the window. */
const RESTARTS_MAX = 5;
const RESTART_WINDOW_MS = 60_000;
/** A job whose Worker died is retried only once, since the job may be the cause. */
const ATTEMPTS_MAX = 2;

/** One Worker for each core, except the request loop's. */
export function defaultWorkerCount(): number {
  return Math.max(1, Math.min(WORKERS_MAX, availableParallelism() - 1));
}

export interface TransferPoolOptions {
  /** Divided in cells of BLOCK_BYTES. */
  readonly arena: SharedArrayBuffer;
  /** 1 to 8; see defaultWorkerCount(). */
  readonly workers: number;
  readonly node: NodeSettings;
  /** KeyRing.export(); copied. */
  readonly keys: KeyMaterial;
  /** Presents a receipt to the tenant's owner. false: it was refused. Absent: put() uploads at the owner. */
  readonly present?: (id: Uint8Array, receipt: Uint8Array, timeoutMs: number) => Promise<boolean>;
  /** A Worker was lost, or can't connect. */
  readonly onWarning?: (message: string) => void;
  /** false: no connection on the calling thread, everything goes to Workers. */
  readonly inline?: boolean;
  /** For tests: another way to start a Worker. */
  readonly spawn?: () => WorkerLike;
}

interface Waiting {
  readonly job: Job;
  readonly kind: JobKind;
  readonly deadlineMs: number;
  readonly timeoutMs: number;
  attempts: number;
  resolve(upload: Upload | null): void;
  reject(error: Error): void;
}

export class TransferPool implements ReplyWorkers {
  readonly replySlots = new ReplySlots();
  #options: TransferPoolOptions;
  readonly #limits: JobLimits;
  readonly #keys: KeyRing;
  readonly #threads = new Set<WorkerThread>();
  readonly #waiting: Record<JobKind, Waiting[]> = { small: [], get: [], put: [] };
  readonly #restartsAtMs: number[] = [];
  #inline: { readonly connection: DataConnection; readonly pipeline: ChunkPipeline } | null = null;
  #inlineInFlight = 0;
  #replyTurn = 0;
  /** A mount that reads little populates nothing. */
  #populatedEnd = POPULATED_CELLS / 2 + 1;
  /** The counters of all threads, including dead ones. */
  readonly #counts: TransferCounts[] = [];
  #state: "new" | "running" | "closed" = "new";

  constructor(options: TransferPoolOptions) {
    const { workers } = options;
    if (!Number.isInteger(workers) || workers < 1 || workers > WORKERS_MAX) {
      throw new RangeError(`workers: expected 1 to ${WORKERS_MAX}, got ${workers}`);
    }
    this.#options = options;
    this.#limits = { ...WORKER_LIMITS, put: Math.max(WORKER_LIMITS.put, Math.ceil(PUTS_MIN / workers)) };
    this.#keys = KeyRing.fromMaterial(options.keys);
  }

  /** Starts the Workers, and resolves when they accept jobs. They connect and reconnect by themselves. */
  async start(): Promise<void> {
    if (this.#state !== "new") throw new Error("start: already called");
    this.#state = "running";
    if (this.#options.inline !== false) this.#startInline();
    const threads = Array.from({ length: this.#options.workers }, () => this.#startThread());
    try {
      await Promise.all(threads.map((thread) => thread.ready));
    } catch (error) {
      await this.close();
      throw error;
    }
  }

  /**
   * Encrypts the `bytes` of plaintext in `cells` as one chunk and stores it. Resolves when it is durable. The cells must not change
   * meanwhile.
   * @throws NodeError, TransportError ("timeout" includes the wait for a Worker), RangeError
   */
  async upload(
    cells: ArrayLike<number>,
    bytes: number,
    timeoutMs: number,
    under: ChunkKeyName | undefined,
    target: PutTarget,
  ): Promise<Upload> {
    if (this.#inlineFits(cells.length)) return await this.#runInline((pipeline) => pipeline.put(cells, bytes, timeoutMs, under, target));
    const upload = await this.#submit({ kind: "put", cells: Array.from(cells), bytes, under, target }, timeoutMs);
    if (upload === null) throw new Error("a put returned no chunk reference");
    return upload;
  }

  /** Like upload(), and resolves when the tenant's owner holds the chunk for the session. */
  async put(
    cells: ArrayLike<number>,
    bytes: number,
    timeoutMs = this.#options.node.requestTimeoutMs,
    under?: ChunkKeyName,
  ): Promise<ChunkRef> {
    const { present } = this.#options;
    const deadlineMs = performance.now() + timeoutMs;
    if (present !== undefined) {
      const { ref, receipt } = await this.upload(cells, bytes, timeoutMs, under, "any");
      if (receipt === null || (await present(ref.id, receipt, deadlineMs - performance.now()))) return ref;
    }
    return (await this.upload(cells, bytes, deadlineMs - performance.now(), under, "owner")).ref;
  }

  /**
   * Fetches blocks `firstBlock` to `firstBlock + cells.length - 1` of a chunk in one round trip, and decrypts each into its cell. The
   * transfer owns the cells until it settles, and may have written to them if it rejects.
   * @throws NodeError, TransportError, IntegrityError, RangeError
   */
  async get(ref: ChunkRef, firstBlock: number, cells: ArrayLike<number>, timeoutMs = this.#options.node.requestTimeoutMs): Promise<void> {
    if (this.#inlineFits(cells.length)) return await this.getInline(ref, firstBlock, cells, timeoutMs);
    await this.#submit({ kind: "get", ref, firstBlock, cells: Array.from(cells) }, timeoutMs);
  }

  /** The ref that put() would return for this plaintext under the newest epoch. @throws TransportError "closed", RangeError */
  refOf(blocks: readonly Uint8Array[], namespace: string): ChunkRef {
    this.#requireRunning();
    return { ...chunkRefOf(this.#keys.forChunk({ namespace }), blocks), namespace };
  }

  /** Copies the keys of new epochs. Later chunks are encrypted under the newest. */
  addKeys(keys: KeyMaterial): void {
    if (this.#state === "closed") return;
    this.#keys.addMaterial(keys);
    for (const thread of this.#threads) thread.addKeys(this.#keys.export());
  }

  /** Reconnects every thread with other credentials. Transfers in flight are repeated. */
  useIdentity(tls: TlsIdentity): void {
    this.#options = { ...this.#options, node: { ...this.#options.node, tls } };
    this.#inline?.connection.useIdentity(tls);
    for (const thread of this.#threads) thread.useIdentity(tls);
  }

  /** get() on the calling thread, ignoring the concurrency limit. At most SMALL_BLOCKS_MAX blocks. */
  async getInline(ref: ChunkRef, firstBlock: number, cells: ArrayLike<number>, timeoutMs: number): Promise<void> {
    this.#populateAfter(cells[0] ?? 0);
    await this.#runInline((pipeline) => pipeline.get(ref, firstBlock, cells, timeoutMs));
  }

  /** The arena's cells are first used in ascending order. A Worker takes the page faults of the next ones in place of this thread. */
  #populateAfter(cell: number): void {
    if (cell + POPULATED_CELLS / 2 < this.#populatedEnd) return;
    const [thread] = this.#threads;
    thread?.populate(Math.max(cell, this.#populatedEnd), cell + POPULATED_CELLS);
    this.#populatedEnd = cell + POPULATED_CELLS;
  }

  /** Fails pending jobs as "closed", wipes the keys and terminates the Workers. */
  async close(): Promise<void> {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#rejectWaiting(new TransportError("closed", "the transfer pool was closed"));
    await Promise.all([...[...this.#threads].map((thread) => thread.close()), this.#inline?.connection.close()]);
    this.#threads.clear();
    this.#keys.wipe();
  }

  /** Picks the Worker with the fewest gets, in turn among equals. One that encrypts a chunk would not look for milliseconds. */
  wakeForReply(): boolean {
    const threads = [...this.#threads];
    let best: WorkerThread | null = null;
    this.#replyTurn++;
    for (let i = 0; i < threads.length; i++) {
      const thread = threads[(this.#replyTurn + i) % threads.length] as WorkerThread;
      if (thread.free("put") === this.#limits.put && (best === null || thread.free("get") > best.free("get"))) best = thread;
    }
    best?.wakeForReply();
    return best !== null;
  }

  /** Transfer totals of all threads. */
  get totals(): TransferTotals {
    return sumCounts(this.#counts);
  }

  /** The preferred fabric. null: TLS only. */
  get fabric(): string | null {
    return this.#options.node.rdma?.candidates[0]?.provider ?? null;
  }

  #newCounts(): TransferCounts {
    const counts = new TransferCounts();
    this.#counts.push(counts);
    return counts;
  }

  /** Live Workers, for statistics and tests. */
  get workerCount(): number {
    return this.#threads.size;
  }

  #startInline(): void {
    // Small bodies gain nothing by a fabric.
    const connection = new DataConnection({ ...this.#options.node, rdma: null }, this.#newCounts(), (message) =>
      this.#options.onWarning?.(message),
    );
    const node: ChunkNode = connection.node;
    const pipeline = new ChunkPipeline({ arena: this.#options.arena, keys: this.#keys, node, buffers: INLINE_BUFFERS });
    this.#inline = { connection, pipeline };
  }

  /** Workers so far. */
  #started = 0;

  #startThread(): WorkerThread {
    const { arena, onWarning, spawn = spawnChunkWorker } = this.#options;
    const { rdma } = this.#options.node;
    const candidates = rdma === null ? [] : rotatedFor(rdma.candidates, this.#started++);
    const node = { ...this.#options.node, rdma: rdma === null ? null : { ...rdma, candidates } };
    const keys = this.#keys.export();
    const counts = this.#newCounts();
    const thread = new WorkerThread(
      spawn(),
      { kind: "start", arena, keys, node, limits: this.#limits, counts: counts.memory, replies: this.replySlots.memory },
      {
        onLost: (lost, reason) => {
          counts.isOpen = false;
          this.#lost(lost, reason);
        },
        onLog: (message) => onWarning?.(`chunk worker: ${message}`),
      },
    );
    this.#threads.add(thread);
    thread.ready.then(
      () => this.#dispatch(),
      () => {},
    );
    return thread;
  }

  #inlineFits(blocks: number): boolean {
    const inFlightMax = this.#options.workers === 1 ? INLINE_IN_FLIGHT_ONE_WORKER_MAX : INLINE_IN_FLIGHT_MAX;
    return this.#inline !== null && blocks <= SMALL_BLOCKS_MAX && this.#inlineInFlight < inFlightMax;
  }

  async #runInline<T>(run: (pipeline: ChunkPipeline) => Promise<T>): Promise<T> {
    this.#requireRunning();
    if (this.#inline === null) throw new Error("the transfer pool has no connection on this thread");
    this.#inlineInFlight++;
    try {
      return await run(this.#inline.pipeline);
    } finally {
      this.#inlineInFlight--;
    }
  }

  #requireRunning(): void {
    if (this.#state === "closed") throw new TransportError("closed", "the transfer pool was closed");
    if (this.#state === "new") throw new Error("the transfer pool was not started");
  }

  #submit(job: Job, timeoutMs: number): Promise<Upload | null> {
    return new Promise((resolve, reject) => {
      this.#requireRunning();
      if (this.#threads.size === 0) throw new TransportError("closed", "all chunk workers have failed");
      const kind = job.cells.length > SMALL_BLOCKS_MAX ? job.kind : "small";
      const waiting: Waiting = { job, kind, deadlineMs: performance.now() + timeoutMs, timeoutMs, attempts: 0, resolve, reject };
      this.#waiting[kind].push(waiting);
      this.#dispatch();
    });
  }

  #dispatch(): void {
    this.#dispatchKind("small");
    this.#dispatchKind("get");
    this.#dispatchKind("put");
  }

  #dispatchKind(kind: JobKind): void {
    const queue = this.#waiting[kind];
    while (queue.length > 0) {
      let best: WorkerThread | null = null;
      for (const thread of this.#threads) if (thread.free(kind) > (best?.free(kind) ?? 0)) best = thread;
      if (best === null) return;
      this.#give(queue.shift() as Waiting, best);
    }
  }

  #give(waiting: Waiting, thread: WorkerThread): void {
    const leftMs = waiting.deadlineMs - performance.now();
    if (leftMs <= 0) {
      waiting.reject(new TransportError("timeout", `no chunk worker was free within ${waiting.timeoutMs} ms`));
      return;
    }
    waiting.attempts++;
    thread.run(waiting.job, waiting.kind, leftMs, {
      done: (upload) => {
        waiting.resolve(upload);
        this.#dispatch();
      },
      failed: (error) => {
        waiting.reject(error);
        this.#dispatch();
      },
      lost: () => {
        if (this.#state !== "running") waiting.reject(new TransportError("closed", "the transfer pool was closed"));
        else if (waiting.attempts >= ATTEMPTS_MAX) waiting.reject(new TransportError("closed", "the chunk worker failed"));
        else this.#waiting[waiting.kind].unshift(waiting);
      },
    });
  }

  #lost(thread: WorkerThread, reason: string): void {
    this.#threads.delete(thread);
    if (this.#state !== "running") return;
    const nowMs = performance.now();
    while (this.#restartsAtMs.length > 0 && nowMs - (this.#restartsAtMs[0] as number) > RESTART_WINDOW_MS) this.#restartsAtMs.shift();
    if (this.#restartsAtMs.length < RESTARTS_MAX) {
      this.#restartsAtMs.push(nowMs);
      this.#options.onWarning?.(`a chunk worker failed and is restarted: ${reason}`);
      this.#startThread();
    } else {
      this.#options.onWarning?.(`a chunk worker failed for the ${RESTARTS_MAX + 1}th time within a minute and is not restarted: ${reason}`);
    }
    if (this.#threads.size === 0) this.#rejectWaiting(new TransportError("closed", "all chunk workers have failed"));
    else this.#dispatch();
  }

  #rejectWaiting(error: Error): void {
    for (const queue of Object.values(this.#waiting)) for (const waiting of queue.splice(0)) waiting.reject(error);
  }
}
