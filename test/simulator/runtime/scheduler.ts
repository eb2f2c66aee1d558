/**
 * Virtual time, and the processes that run on it. The scheduler runs one event, then every microtask that follows from it, then the next event.
 * All of that code belongs to the event's process, so processes must reach each other through events and never share a promise.
 */
import { drainMicrotasks } from "bun:jsc";

const realSetImmediate = setImmediate;
/** Events between two turns of the real event loop, in which Bun collects garbage and handles signals. */
const EVENTS_PER_TURN = 4_096;
/** Uptime at the start of a run. The product takes a time of 0 for "never". */
export const START_MS = 1_000_000;

export interface SimEvent {
  readonly atMs: number;
  readonly order: number;
  readonly process: SimProcess;
  /** null: cancelled. */
  callback: (() => void) | null;
}

const isBefore = (a: SimEvent, b: SimEvent): boolean => a.atMs < b.atMs || (a.atMs === b.atMs && a.order < b.order);

/** A binary min-heap. */
class EventQueue {
  readonly #heap: SimEvent[] = [];

  push(event: SimEvent): void {
    const heap = this.#heap;
    let at = heap.length;
    for (let parent = (at - 1) >> 1; at > 0 && isBefore(event, heap[parent]); parent = (at - 1) >> 1) {
      heap[at] = heap[parent];
      at = parent;
    }
    heap[at] = event;
  }

  pop(): SimEvent | undefined {
    const heap = this.#heap;
    const first = heap[0];
    const last = heap.pop();
    if (last === undefined || last === first) return first;
    let at = 0;
    for (let child = 1; child < heap.length; child = 2 * at + 1) {
      if (child + 1 < heap.length && isBefore(heap[child + 1], heap[child])) child++;
      if (!isBefore(heap[child], last)) break;
      heap[at] = heap[child];
      at = child;
    }
    heap[at] = last;
    return first;
  }
}

export class SimProcess {
  readonly name: string;
  /** The machine, for the network. */
  readonly host: string;
  isDead = false;
  #freezes = 0;
  #deferred: SimEvent[] = [];
  readonly #atExit = new Set<() => void>();

  constructor(name: string, host = name) {
    this.name = name;
    this.host = host;
    scheduler.processes.add(this);
  }

  post(delayMs: number, callback: () => void): SimEvent {
    return scheduler.add(this, scheduler.nowMs + delayMs, callback);
  }

  /** Runs `work` in this process and settles in the caller's. Never settles if this process dies first. */
  run<T>(work: () => T | Promise<T>): Promise<T> {
    const caller = scheduler.current;
    return new Promise((resolve, reject) => {
      this.post(0, async () => {
        try {
          const result = await work();
          caller.post(0, () => resolve(result));
        } catch (error) {
          caller.post(0, () => reject(error));
        }
      });
    });
  }

  /** SIGSTOP. Freezes nest. */
  freeze(): void {
    this.#freezes++;
  }

  thaw(): void {
    if (--this.#freezes === 0) for (const event of this.#deferred.splice(0)) scheduler.requeue(event);
  }

  /** SIGKILL: none of its code runs again. */
  kill(): void {
    if (this.isDead) return;
    this.isDead = true;
    scheduler.processes.delete(this);
    for (const release of [...this.#atExit]) release();
  }

  /** Registers the operating system's cleanup for the death of the process. @returns a function that unregisters it */
  atExit(release: () => void): () => void {
    this.#atExit.add(release);
    return () => void this.#atExit.delete(release);
  }

  /** For the scheduler. @returns whether the event has to wait for a thaw */
  defers(event: SimEvent): boolean {
    if (this.#freezes > 0) this.#deferred.push(event);
    return this.#freezes > 0;
  }
}

class Scheduler {
  nowMs = START_MS;
  /** Events run so far. */
  events = 0;
  readonly processes = new Set<SimProcess>();
  /** Receives exceptions and rejections that nothing handles. */
  onUncaught: (error: unknown) => void = (error) => {
    throw error;
  };
  #current: SimProcess | null = null;
  #queue = new EventQueue();
  #order = 0;
  /** Real asynchronous work, for which virtual time stands still. */
  #outside: Promise<unknown> | null = null;

  get isRunning(): boolean {
    return this.#current !== null;
  }

  get current(): SimProcess {
    if (this.#current === null) throw new Error("no simulated process is running");
    return this.#current;
  }

  add(process: SimProcess, atMs: number, callback: () => void): SimEvent {
    const event = { atMs, order: this.#order++, process, callback };
    this.#queue.push(event);
    return event;
  }

  /** Runs work that needs the real event loop, such as WebCrypto. No event runs meanwhile, so its duration changes nothing. */
  outside<T>(work: () => Promise<T>): Promise<T> {
    const process = this.current;
    return new Promise((resolve, reject) => {
      process.post(0, () => {
        this.#outside = work().then(
          (result) => process.post(0, () => resolve(result)),
          (error) => process.post(0, () => reject(error)),
        );
      });
    });
  }

  /** The event keeps its time and place, so it precedes all that are not due yet. */
  requeue(event: SimEvent): void {
    this.#queue.push(event);
  }

  /** Runs `main` in a new process until it settles, then kills all processes and sets the clock back. @throws what `main` throws; Error on a livelock */
  async simulate(main: () => Promise<void>, eventsMax: number): Promise<void> {
    const outcome = Promise.withResolvers<void>();
    let isOver = false;
    this.events = 0;
    new SimProcess("simulator").post(0, () => {
      main()
        .then(outcome.resolve, outcome.reject)
        .then(() => {
          isOver = true;
        });
    });
    const turn = (): void => {
      for (let i = 0; i < EVENTS_PER_TURN && !isOver && this.#outside === null; i++) {
        if (this.events < eventsMax && this.#step()) continue;
        outcome.reject(new Error(`the run does not end after ${this.events} events`));
        isOver = true;
      }
      const outside = this.#outside;
      [this.#current, this.#outside] = [null, null];
      if (isOver) ended.resolve();
      else if (outside === null) realSetImmediate(turn);
      else outside.then(() => realSetImmediate(turn));
    };
    const ended = Promise.withResolvers<void>();
    outcome.promise.catch(() => {});
    realSetImmediate(turn);
    await ended.promise;
    for (const process of [...this.processes]) process.kill();
    this.#queue = new EventQueue();
    this.nowMs = START_MS;
    await outcome.promise;
  }

  #step(): boolean {
    const event = this.#queue.pop();
    if (event === undefined) return false;
    const { process, callback } = event;
    if (callback === null || process.isDead || process.defers(event)) return true;
    this.nowMs = Math.max(this.nowMs, event.atMs);
    this.#current = process;
    this.events++;
    try {
      callback();
    } catch (error) {
      this.onUncaught(error);
    }
    drainMicrotasks();
    return true;
  }
}

export const scheduler = new Scheduler();
