/** Repeats a step that sends this node's local changes to etcd, and reports when they do not arrive. */

import { pollUntil } from "#common/async/poll.ts";
import { Serial } from "#common/async/serial.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "#common/protocol/errors.ts";

/** Poll interval for local changes. */
const LOOK_MS = 500;
/** Covers an election in etcd, and a defragmentation at its quota. The node keeps trying after it. */
const FLUSH_TIMEOUT_MS = 10_000;
const FLUSH_RETRY_MS = 250;
/** A shorter failure is not a problem of the node. */
const REPORT_AFTER_MS = 2_000;

export class Publisher {
  readonly #what: string;
  readonly #step: () => Promise<void>;
  readonly #logger: Logger;
  readonly #steps = new Serial();
  #failure: { readonly sinceMs: number; readonly text: string } | null = null;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isRunning = false;

  /** `what` is a plural noun. `step` resolves when etcd has every change that was made before its start. */
  constructor(what: string, step: () => Promise<void>, logger: Logger) {
    this.#what = what;
    this.#step = step;
    this.#logger = logger;
  }

  /** The problem that kiseki status shows, or null unless publishing has failed for REPORT_AFTER_MS. */
  get problem(): string | null {
    return this.#failure !== null && performance.now() - this.#failure.sinceMs > REPORT_AFTER_MS ? this.#failure.text : null;
  }

  start(): void {
    this.#isRunning = true;
    void this.#poll();
  }

  /** A step in progress fails once the etcd client is closed. */
  stop(): void {
    this.#isRunning = false;
    clearTimeout(this.#timer);
  }

  async #poll(): Promise<void> {
    await this.attempt();
    if (this.#isRunning) this.#timer = setTimeout(() => void this.#poll(), LOOK_MS).unref();
  }

  /** Runs the step once. @returns why it has failed, or null */
  attempt(): Promise<string | null> {
    return this.#steps.run(async () => {
      if (!this.#isRunning) return "the node is starting or stopping; try again";
      try {
        await this.#step();
        this.#failure = null;
        return null;
      } catch (error) {
        const text = `${this.#what} are in force on this node, but have not reached all others: ${messageOf(error)}`;
        if (this.#failure === null && this.#isRunning) this.#logger.warn({}, `${text}; retrying`);
        this.#failure = { sinceMs: this.#failure?.sinceMs ?? performance.now(), text };
        return text;
      }
    });
  }

  /** Resolves when etcd has every change that was made before the call. @throws NodeError "io" */
  async flush(): Promise<void> {
    let failure = await this.attempt();
    if (failure === null) return;
    const retry = async (): Promise<boolean> => {
      failure = await this.attempt();
      return failure === null;
    };
    await Bun.sleep(FLUSH_RETRY_MS);
    if (!(await pollUntil(retry, { everyMs: FLUSH_RETRY_MS, timeoutMs: FLUSH_TIMEOUT_MS }))) throw new NodeError("io", failure);
  }
}
