/** Timers and clocks on the scheduler's time. Unlike the fake timers of bun:test, each timer belongs to a process, and stops when that is frozen or dead. */
import { type SimEvent, scheduler } from "./scheduler.ts";

/** The wall clock at an uptime of 0. */
const BOOT_TIME_MS = Date.UTC(2030, 0, 1);
/** A turn of the event loop takes time, so that code which polls with setImmediate reaches its deadline. */
const TURN_MS = 0.01;
/** Beyond this, setTimeout fires at once. */
const DELAY_MAX_MS = 2 ** 31 - 1;

type Callback = (...values: unknown[]) => void;

class Timer {
  readonly #process = scheduler.current;
  readonly #fire: () => void;
  readonly #delayMs: number;
  #event: SimEvent;

  constructor(callback: () => void, delayMs: number, repeats: boolean) {
    this.#delayMs = delayMs;
    this.#fire = () => {
      if (repeats) this.refresh();
      callback();
    };
    this.#event = this.#process.post(delayMs, this.#fire);
  }

  close(): void {
    this.#event.callback = null;
  }

  refresh(): this {
    this.close();
    this.#event = this.#process.post(this.#delayMs, this.#fire);
    return this;
  }

  ref(): this {
    return this;
  }

  unref(): this {
    return this;
  }
}

function timer(repeats: boolean) {
  return (callback: Callback, ms = 1, ...values: unknown[]) =>
    new Timer(() => callback(...values), ms >= 1 && ms <= DELAY_MAX_MS ? ms : 1, repeats);
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => scheduler.current.post(Math.max(ms, TURN_MS), resolve));
}

export function installTime(): void {
  const clear = (handle: Timer | null | undefined): void => handle?.close();
  const wallMs = (): number => Math.floor(BOOT_TIME_MS + scheduler.nowMs);
  Date.now = wallMs;
  Object.assign(globalThis, {
    setTimeout: timer(false),
    setInterval: timer(true),
    setImmediate: (callback: Callback, ...values: unknown[]) => new Timer(() => callback(...values), TURN_MS, false),
    clearTimeout: clear,
    clearInterval: clear,
    clearImmediate: clear,
    Date: new Proxy(Date, {
      construct: (real, values, target) => Reflect.construct(real, values.length === 0 ? [wallMs()] : values, target),
    }),
  });
  performance.now = () => scheduler.nowMs;
  require("node:os").uptime = () => scheduler.nowMs / 1_000;
  Object.assign(Bun, { sleep });
  require("node:timers/promises").setTimeout = (ms: number, value: unknown, { signal }: { signal?: AbortSignal } = {}) =>
    new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      signal?.addEventListener("abort", () => reject(signal.reason));
      setTimeout(resolve, ms, value);
    });
  require("node:timers/promises").setImmediate = () => sleep(TURN_MS);
  // The real one uses a thread, so it would end outside of every simulated process.
  const zlib = require("node:zlib");
  zlib.gzip = (data: string, done: (error: null, bytes: Buffer) => void) => void setTimeout(done, TURN_MS, null, zlib.gzipSync(data));
  AbortSignal.timeout = (ms) => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(new DOMException("The operation timed out.", "TimeoutError")), ms);
    return controller.signal;
  };
}
