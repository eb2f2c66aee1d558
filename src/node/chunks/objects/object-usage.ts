/**
 * The total size of one tenant's objects. It is counted once by a listing, concurrently with puts, and then maintained. An object put
 * during the count may or may not be listed, so only its put counts it.
 */
import { CHUNK_PARTS } from "../../../protocol/limits.ts";

/** Parts that are listed at once: each is a round trip to the store at least. */
const LISTS_AT_ONCE = 8;

interface Listed {
  readonly name: string;
  readonly bytes: number;
}

export class ObjectUsage {
  bytes = 0;
  isCounted = false;
  readonly #inFlight = new Set<string>();
  /** During a count: the objects that their own puts count. */
  #own: Set<string> | null = null;
  #counting: Promise<number> | null = null;

  count(list: (part: number) => Promise<readonly Listed[]>): Promise<number> {
    this.#counting ??= this.#count(list).finally(() => {
      this.#own = null;
      this.#counting = null;
    });
    return this.#counting;
  }

  async #count(list: (part: number) => Promise<readonly Listed[]>): Promise<number> {
    this.bytes = 0;
    const own = new Set(this.#inFlight);
    this.#own = own;
    for (let part = 0; part < CHUNK_PARTS; part += LISTS_AT_ONCE) {
      const lists = await Promise.all(Array.from({ length: LISTS_AT_ONCE }, (_, i) => list(part + i)));
      for (const { name, bytes } of lists.flat()) if (!own.has(name)) this.bytes += bytes;
    }
    this.isCounted = true;
    return this.bytes;
  }

  /** Runs `work`, and counts the bytes if it has created the object. */
  async put(name: string, bytes: number, work: () => Promise<boolean>): Promise<boolean> {
    this.#inFlight.add(name);
    this.#own?.add(name);
    try {
      const isCreated = await work();
      if (isCreated) this.bytes += bytes;
      return isCreated;
    } finally {
      this.#inFlight.delete(name);
    }
  }

  /** Does `work`, which deletes an object, when nothing is being counted. */
  async delete(bytes: number, work: () => Promise<unknown>): Promise<void> {
    await this.#counting?.catch(() => undefined);
    await work();
    this.bytes -= bytes;
  }
}
