/**
 * Protects the chunks of deltas in flight from garbage collection. A delta may reference 32,768, and computing their names blocks the event
 * loop for 10 ms. So the names are computed lazily, when garbage collection asks.
 */
import type { Delta } from "#common/protocol/messages.ts";
import { chunkName } from "#node/metadata/tables/chunk-list.ts";

interface Pin {
  readonly puts: Delta["puts"];
  names: Set<string> | null;
}

export class ChunkPins {
  readonly #pins = new Set<Pin>();

  /** Pins all chunks of `puts` until the result is called. */
  pin(puts: Delta["puts"]): () => void {
    const pin: Pin = { puts, names: null };
    this.#pins.add(pin);
    return () => void this.#pins.delete(pin);
  }

  /** Whether these very puts are pinned. Deltas end roughly in order, so the search is short. */
  covers(puts: Delta["puts"]): boolean {
    return this.#pins.values().some((pin) => pin.puts === puts);
  }

  has(id: Uint8Array): boolean {
    const name = chunkName(id);
    for (const pin of this.#pins) {
      pin.names ??= new Set(pin.puts.flatMap(({ chunks }) => chunks.map(chunkName)));
      if (pin.names.has(name)) return true;
    }
    return false;
  }
}
