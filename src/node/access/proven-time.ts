/**
 * A time that has certainly passed, kept in DIR/proven-time.json. It advances only while the node runs, no faster than the monotonic
 * clock, and never beyond the wall clock. So no setting of the clock makes a node delete the revocation of a grant that is still valid.
 */
import { z } from "zod";
import { replaceFile } from "#common/process/replace-file.ts";
import { readStateFile } from "#node/datadir/state-file.ts";

const stateSchema = z.object({ provenMs: z.number() });

export class ProvenTime {
  readonly #path: string;
  #advancedAtMs = performance.now();

  constructor(path: string) {
    this.#path = path;
  }

  /**
   * `pastMs` gives the starting point: the time of a past event, which does not depend on this start's clock; null: there is none yet.
   * @returns ms since the epoch @throws Error, one line; the system's errors
   */
  async advance(pastMs: () => number | null): Promise<number> {
    const [nowMs, sinceMs] = [Date.now(), this.#advancedAtMs];
    this.#advancedAtMs = performance.now();
    const saved = readStateFile(this.#path, stateSchema)?.provenMs;
    const candidateMs = saved === undefined ? pastMs() : saved + this.#advancedAtMs - sinceMs;
    if (candidateMs === null) return 0;
    const provenMs = Math.floor(Math.min(nowMs, candidateMs));
    // A clock that is behind must not set it back for good.
    if (candidateMs <= nowMs || (saved !== undefined && provenMs > saved))
      await replaceFile(this.#path, `${JSON.stringify({ provenMs })}\n`);
    return provenMs;
  }
}
