/** When the latest deletions of chunks ended, in order to reject the receipts of older uploads. */

import { QueueMap } from "#common/queue-map.ts";

/** Deletions remembered: about 16 MiB. */
const ENDED_MAX = 65_536;

export class EndedDeletions {
  /** Older receipts are rejected for every chunk. It rises as deletions are forgotten. */
  fromRevision: number;
  /** The revision at which each chunk's last deletion was complete, the oldest first. */
  readonly #ended = new QueueMap<string, number>();

  constructor(fromRevision: number) {
    this.fromRevision = fromRevision;
  }

  remember(chunk: string, revision: number): void {
    const before = this.#ended.get(chunk) ?? 0;
    this.#ended.delete(chunk);
    this.#ended.set(chunk, Math.max(before, revision));
    if (this.#ended.size <= ENDED_MAX) return;
    const oldest = this.#ended.oldest as string;
    this.fromRevision = Math.max(this.fromRevision, this.#ended.get(oldest) ?? 0);
    this.#ended.delete(oldest);
  }

  /** Whether the chunk's last deletion had certainly ended at `revision`. */
  isSince(chunk: string, revision: number): boolean {
    return revision >= Math.max(this.fromRevision, this.#ended.get(chunk) ?? 0);
  }
}
