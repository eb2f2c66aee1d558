/** One queue for each name, across all plugins of the machine. The kernel releases the locks of a plugin that is killed. */

import { openSync } from "node:fs";
import { pollUntil } from "#common/async/poll.ts";
import { KeyedSerial } from "#common/async/serial.ts";
import { closing } from "#common/closing.ts";
import { tryLockByte } from "#ffi/libc/flock.ts";
import { keyOf } from "./records.ts";

/** Only the other plugin of a rolling update is waited for by polling. */
const POLL_MS = 50;
/** A name's lock is the byte at this many hexadecimal digits of its hash, so no lock file has to be removed. */
const OFFSET_DIGITS = 12;

export class Locks {
  readonly #file: string;
  readonly #queues = new KeyedSerial();

  constructor(file: string) {
    this.#file = file;
  }

  /** Runs `work` after all earlier work of this name, unless `signal` has aborted by then. */
  run<T>(name: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.#queues.run(name, async () => {
      using opened = closing(openSync(this.#file, "a", 0o600));
      const offset = Number.parseInt(keyOf(name).slice(0, OFFSET_DIGITS), 16);
      await pollUntil(() => signal?.aborted === true || tryLockByte(opened.fd, offset), { everyMs: POLL_MS });
      signal?.throwIfAborted();
      return await work();
    });
  }
}
