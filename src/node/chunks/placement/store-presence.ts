/**
 * Whether the object store at an address is still the one that has the chunks. A bucket can be recreated, and a gateway can fail over to an
 * empty zone. Such a store accepts uploads and reports every chunk as missing, so only its mark tells it from the right one.
 *
 * The mark is kiseki.json, or a placed tenant's random token, so a node never uses another cluster's Ceph pool of the same name. It is
 * checked every second or two while the store is used.
 */

import { type Hedging, hedge } from "#common/async/hedge.ts";
import { discard } from "#common/discard.ts";

/** A check for each upload would double the requests of small files. */
const VALID_MS = 2_000;
/**
 * Many requests wait for one read of the mark or of a placement record. If it is lost, the S3 client would repeat it only after 12 s.
 * The first failure decides, because it may be a wrong mark.
 */
export const SHARED_READS: Hedging = { everyMs: 1_000, attemptsMax: 12, failuresMax: 1 };

export class StorePresence {
  readonly #readMark: () => Promise<void>;
  /** The start of the last check, as a performance.now(), if it has succeeded. */
  #foundMs = Number.NEGATIVE_INFINITY;
  #running: Promise<void> | null = null;

  /** `readMark` rejects unless the store has the right mark. */
  constructor(readMark: () => Promise<void>) {
    this.#readMark = readMark;
  }

  /** Resolves if the store was the right one a moment ago. Under steady use it does not wait. @throws NodeError */
  async requireRecent(): Promise<void> {
    const ageMs = performance.now() - this.#foundMs;
    if (ageMs > VALID_MS) await this.#check();
    // After a failure, the next caller checks again and gets the error.
    else if (ageMs > VALID_MS / 2) this.#check().catch(discard);
  }

  /** Resolves if the store is still present after this call. @throws NodeError */
  async requireNow(): Promise<void> {
    await this.#running;
    await this.#check();
  }

  #check(): Promise<void> {
    const check = async (): Promise<void> => {
      const begunMs = performance.now();
      try {
        await hedge(this.#readMark, SHARED_READS);
        this.#foundMs = begunMs;
      } catch (error) {
        this.#foundMs = Number.NEGATIVE_INFINITY;
        throw error;
      } finally {
        this.#running = null;
      }
    };
    this.#running ??= check();
    return this.#running;
  }
}
