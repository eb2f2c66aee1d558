/**
 * Fences a single node's deletions against the uploads of its chunk servers, as rule 4 of ../cluster/chunks/chunk-deletions.ts does in a
 * cluster. A receipt counts only if the upload was admitted after the end of the chunk's last deletion. Otherwise the node checks the store.
 * Receipts do not outlast the node's process, so this needs nothing durable.
 */
import { type ChunkNames, PLAIN_NAMES } from "./chunk-names.ts";

/** Deletions remembered in order to reject older receipts: about 16 MiB. */
const ENDED_MAX = 65_536;

export class OwnDeletions {
  /** Counts the batches of deletions that have ended. */
  revision = 0;
  /** By <tenant>/<id>, the oldest first. */
  readonly #ended = new Map<string, number>();
  /** Older receipts are rejected for every chunk. */
  #fromRevision = 0;

  names(tenant: string): ChunkNames {
    return {
      ...PLAIN_NAMES,
      deleted: (ids, unsettled) => {
        this.revision++;
        // A deletion without a response may execute at any later time.
        for (const id of ids) this.#remember(`${tenant}/${id}`, unsettled.has(id) ? Number.POSITIVE_INFINITY : this.revision);
      },
      isSince: (id, revision) => revision >= Math.max(this.#fromRevision, this.#ended.get(`${tenant}/${id}`) ?? 0),
    };
  }

  #remember(key: string, revision: number): void {
    const before = this.#ended.get(key) ?? 0;
    this.#ended.delete(key);
    this.#ended.set(key, Math.max(before, revision));
    if (this.#ended.size <= ENDED_MAX) return;
    for (const [oldest, ended] of this.#ended) {
      this.#fromRevision = Math.max(this.#fromRevision, ended);
      if (this.#ended.delete(oldest)) break;
    }
  }
}
