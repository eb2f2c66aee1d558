/** The destination of a log whose process must not wait for a filesystem or a pipe that hangs. log-worker.ts makes the system calls. */
import { workerUrl } from "#common/worker-url.ts";

/** Main thread to Worker. The Worker stores the number of lines that it has handled in `handled`. */
export type LogMessage =
  | { readonly kind: "start"; readonly file: string | null; readonly handled: Int32Array; readonly waitingMaxBytes: number }
  | { readonly kind: "line"; readonly text: string }
  | { readonly kind: "create" };

/** The main thread waits for each line, so that it survives a crash, but for at most WAIT_MAX_MS in each WAIT_PERIOD_MS. */
const WAIT_MAX_MS = 100;
const WAIT_PERIOD_MS = 2_000;
/** The last lines often say why the process ends, so they get longer. */
const EXIT_WAIT_MS = 2_000;

export class LogThread {
  readonly #worker = new Worker(workerUrl("common/process/log-thread/log-worker.ts"), { smol: true, ref: false });
  readonly #handled = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #waitingMaxBytes: number;
  readonly #onDropped: (lines: number) => void;
  /** The number of lines that were sent to the Worker. It wraps around as `#handled` does. */
  #sent = 0;
  /** The size of the lines that were sent since the Worker last had none left. */
  #waitingBytes = 0;
  #dropped = 0;
  #period = { endMs: 0, waitedMs: 0 };

  /** `file` null: standard error. Lines beyond `waitingMaxBytes` are dropped, and `onDropped` is called once the log takes lines again. */
  constructor(file: string | null, waitingMaxBytes: number, onDropped: (lines: number) => void) {
    this.#waitingMaxBytes = waitingMaxBytes;
    this.#onDropped = onDropped;
    this.#send({ kind: "start", file, handled: this.#handled, waitingMaxBytes });
    this.reopen();
    process.on("exit", () => this.#waitForWorker(EXIT_WAIT_MS));
  }

  write(text: string): void {
    const isIdle = Atomics.load(this.#handled, 0) === this.#sent;
    if (isIdle) this.#endBacklog();
    if (this.#waitingBytes > this.#waitingMaxBytes) {
      this.#dropped++;
      return;
    }
    this.#waitingBytes += text.length;
    this.#sent = (this.#sent + 1) | 0;
    this.#send({ kind: "line", text });
    if (!isIdle) return;
    const startMs = performance.now();
    if (startMs >= this.#period.endMs) this.#period = { endMs: startMs + WAIT_PERIOD_MS, waitedMs: 0 };
    this.#waitForWorker(WAIT_MAX_MS - this.#period.waitedMs);
    this.#period.waitedMs += performance.now() - startMs;
  }

  /** Creates the file and its directory if they are gone. */
  reopen(): void {
    this.#send({ kind: "create" });
  }

  #endBacklog(): void {
    const dropped = this.#dropped;
    [this.#waitingBytes, this.#dropped] = [0, 0];
    if (dropped > 0) this.#onDropped(dropped);
  }

  #send(message: LogMessage): void {
    this.#worker.postMessage(message);
  }

  #waitForWorker(timeoutMs: number): void {
    const endMs = performance.now() + timeoutMs;
    for (let leftMs = timeoutMs; leftMs > 0; leftMs = endMs - performance.now()) {
      const handled = Atomics.load(this.#handled, 0);
      if (handled === this.#sent) return;
      Atomics.wait(this.#handled, 0, handled, leftMs);
    }
  }
}
