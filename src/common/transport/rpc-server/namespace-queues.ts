/**
 * Shares one tenant's time slices (fair-scheduler.ts) among its namespaces, by fair queueing. Each namespace has one queue, however many
 * connections use it, and may run while its used time is behind a common clock. When only queues that are ahead have work, the clock moves
 * one slice past the one that has used least. So no time is reserved for an idle namespace.
 */
import { Load, type Payer } from "./load.ts";
import {
  ALONE_AFTER_MS,
  DEBT_MAX_MS,
  HOLD_MS,
  runWaiting,
  SAVED_MAX_MS,
  SLICE_MS,
  type SlicedWork,
  type WorkQueue,
  whenReady,
} from "./time-slices.ts";

/** A shard has done the deferred work of a commit within this time. */
const DEFERRED_MS = 1_000;

export class NamespaceQueues {
  /** The queue for work of no known namespace, such as heartbeats. It gets a share while it waits, but no namespace is held back for it. */
  readonly common = new NamespaceQueue(this);
  /** Opens the databases, so that a job which visits every namespace gets one share and not thousands. */
  readonly opening = new NamespaceQueue(this);
  readonly #tenant: WorkQueue;
  readonly #named = new Map<string, NamespaceQueue>();
  readonly #waiting = new Set<NamespaceQueue>();
  #clockMs = SLICE_MS;
  #isRunning = false;
  /** When the last work of any queue ended. */
  #endedMs = 0;
  /** The queue other than `common` that ran last and when, and when a different one last ran. */
  #last: NamespaceQueue | null = null;
  #lastMs = Number.NEGATIVE_INFINITY;
  #otherMs = Number.NEGATIVE_INFINITY;
  /** The queue that last ran and had credit to spare, and when. */
  #light: NamespaceQueue | null = null;
  #lightMs = Number.NEGATIVE_INFINITY;
  /** After a long step, the light namespaces together may keep the thread for the share of one heavy namespace. */
  #holdUntilMs = 0;
  #holdTimer: ReturnType<typeof setTimeout> | null = null;

  constructor(tenant: WorkQueue) {
    this.#tenant = tenant;
  }

  /** Returns the queue of a namespace that exists. A name from a client must go through `find`. */
  add(namespace: string): NamespaceQueue {
    return this.#named.getOrInsertComputed(namespace, () => new NamespaceQueue(this, namespace));
  }

  find(namespace: string): NamespaceQueue | undefined {
    return this.#named.get(namespace);
  }

  /** Call when the namespace is deleted. Its waiting work still runs. */
  remove(namespace: string): void {
    this.#named.delete(namespace);
  }

  /** Whether `queue` may run now: its tenant may, and it has time left or is alone. */
  mayRun(queue: NamespaceQueue): boolean {
    return this.#tenant.mayRun && (queue.usedMs < this.#clockMs || this.#isAlone(queue, performance.now()));
  }

  #isAlone(queue: NamespaceQueue, nowMs: number): boolean {
    if (this.#waiting.size > Number(this.#waiting.has(queue))) return false;
    return nowMs - (this.#last === queue ? this.#otherMs : this.#lastMs) > ALONE_AFTER_MS;
  }

  /** Runs `work`, and charges its time to `queue`. */
  run<T>(queue: NamespaceQueue, work: () => T, payer: Payer | null): T {
    // Nested work is already being timed.
    if (this.#isRunning) return work();
    const beginMs = performance.now();
    // Time that nobody has used repays all debts, unless the queues were waiting for their tenant.
    if (this.#waiting.size === 0 || this.#holdTimer !== null) this.#clockMs += Math.max(0, beginMs - this.#endedMs);
    if (this.#isAlone(queue, beginMs)) this.#advancePast(queue);
    this.#isRunning = true;
    try {
      return this.#tenant.run(work);
    } finally {
      this.#isRunning = false;
      this.#endedMs = performance.now();
      queue.charge(this.#endedMs - beginMs, payer);
      this.#recordRun(queue, this.#endedMs - beginMs);
    }
  }

  #recordRun(queue: NamespaceQueue, ms: number): void {
    // No other namespace could be heard meanwhile, so that is not counted as its idle time.
    this.#otherMs += ms;
    this.#lastMs += ms;
    this.#lightMs += ms;
    if (queue === this.common) return;
    if (this.#last !== queue) this.#otherMs = this.#lastMs;
    this.#last = queue;
    this.#lastMs = this.#endedMs;
    if (queue.usedMs < this.#clockMs - 2 * SLICE_MS) {
      this.#light = queue;
      this.#lightMs = this.#endedMs;
    } else if (ms >= HOLD_MS && this.#isHeavy(queue)) {
      const others = this.#waiting.values().filter((other) => other !== queue && this.#isHeavy(other));
      const shareMs = Math.min(ms, DEBT_MAX_MS) / (1 + others.toArray().length);
      this.#holdUntilMs = Math.max(this.#holdUntilMs, this.#endedMs + shareMs);
    }
  }

  /** Whether the queue has overrun its slice by at least one hold. */
  #isHeavy(queue: NamespaceQueue): boolean {
    return queue.usedMs - this.#clockMs >= HOLD_MS;
  }

  /** Adds `ms` to the time that `queue` has used, within the limits on savings and debt. */
  charge(queue: NamespaceQueue, ms: number): void {
    queue.usedMs = Math.min(Math.max(queue.usedMs, this.#clockMs - SAVED_MAX_MS) + ms, this.#clockMs + DEBT_MAX_MS);
  }

  /** Schedules the next time slice of `queue`. */
  throttle(queue: NamespaceQueue): void {
    this.#waiting.add(queue);
    this.#tenant.wait(this.#runSlice);
  }

  #advancePast(queue: NamespaceQueue): void {
    this.#clockMs = Math.max(this.#clockMs, queue.usedMs + SLICE_MS);
  }

  /** Runs in a time slice of the tenant. The clock moves only once, so the sockets are read between two long steps. */
  readonly #runSlice = (): boolean => {
    const queues = [...this.#waiting].sort((a, b) => a.usedMs - b.usedMs);
    const [first] = queues;
    if (first === undefined || this.#holdBack(first)) return false;
    this.#advancePast(first);
    for (const queue of queues) {
      if (!queue.mayRun) break;
      this.#waiting.delete(queue);
      const { usedMs } = queue;
      if (queue.runSlice()) this.#waiting.add(queue);
      // Callers of ready() continue only after this function, and the next queue would use up the slice before them.
      if (queue.usedMs === usedMs) break;
    }
    return this.#waiting.size > 0;
  };

  /** Postpones a heavy queue's slice while a light namespace is active, whose next request may be on its way. Returns whether it did. */
  #holdBack(queue: NamespaceQueue): boolean {
    const nowMs = performance.now();
    const isLightActive = this.#light !== queue && nowMs - this.#lightMs < ALONE_AFTER_MS;
    if (!isLightActive || !this.#isHeavy(queue) || queue === this.common || nowMs >= this.#holdUntilMs) return false;
    this.#holdTimer ??= setTimeout(() => {
      this.#holdTimer = null;
      this.#tenant.wait(this.#runSlice);
    }, HOLD_MS);
    return true;
  }
}

export class NamespaceQueue implements WorkQueue {
  /** The queue's position on the clock of NamespaceQueues. */
  usedMs = 0;
  /** The queue's namespace, or null if it belongs to none. */
  readonly namespace: string | null;
  readonly load = new Load();
  /** The payer of the work that runs apart from its request. */
  #deferredPayer: Payer | null = null;
  #committedAtMs = Number.NEGATIVE_INFINITY;
  readonly #queues: NamespaceQueues;
  /** Connections and shards with pending work, in order. */
  readonly #waiting = new Set<SlicedWork>();

  constructor(queues: NamespaceQueues, namespace: string | null = null) {
    this.namespace = namespace;
    this.#queues = queues;
  }

  get mayRun(): boolean {
    return this.#queues.mayRun(this);
  }

  run<T>(work: () => T, payer = this.#deferredPayer): T {
    return this.#queues.run(this, work, payer);
  }

  /** A shard defers mostly the writing of deltas, so the last writer pays for deferred work. Without a recent one, the last reader does. */
  noteRequest(payer: Payer, isCommit: boolean, nowMs: number): void {
    if (isCommit) this.#committedAtMs = nowMs;
    if (this.namespace !== null && (isCommit || nowMs - this.#committedAtMs > DEFERRED_MS)) this.#deferredPayer = payer;
  }

  get length(): number {
    return this.#waiting.size;
  }

  /** Charges time that the tenant has already paid for. */
  charge(ms: number, payer: Payer | null): void {
    this.load.addTime(ms);
    payer?.addTime(ms);
    this.#queues.charge(this, ms);
  }

  ready(): Promise<void> {
    return whenReady(this);
  }

  wait(work: SlicedWork): void {
    this.#waiting.add(work);
    this.#queues.throttle(this);
  }

  /** Runs one time slice for NamespaceQueues. Returns whether work is left. */
  runSlice(): boolean {
    runWaiting(this, this.#waiting);
    return this.#waiting.size > 0;
  }
}
