/** The chunks that staging is fetching. An application that reads in staging's order would otherwise fetch each of them a second time. */
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { withTimeout } from "#common/async/timeout.ts";

export class Arrivals {
  readonly #byId = new Map<string, Promise<void>>();

  /** Reads of these chunks wait until `transfer` has ended, but at most `waitMs` from now, because its link or disk may hang. */
  announce(refs: readonly ChunkRef[], transfer: Promise<void>, waitMs: number): void {
    const ids = refs.map(({ id }) => id.toHex());
    const forget = (): void => {
      for (const id of ids) if (this.#byId.get(id) === ended) this.#byId.delete(id);
    };
    const ended: Promise<void> = withTimeout(transfer, waitMs).then(forget, forget);
    for (const id of ids) this.#byId.set(id, ended);
  }

  /** Resolves when a read of the chunk should continue, or is undefined if it need not wait. Never rejects. */
  of({ id }: ChunkRef): Promise<void> | undefined {
    return this.#byId.size === 0 ? undefined : this.#byId.get(id.toHex());
  }
}
