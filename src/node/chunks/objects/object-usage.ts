/**
 * The total size of one tenant's objects. It is counted once by a listing, concurrently with puts, and then maintained. An object put
 * during the count may or may not be listed, so only its put counts it.
 */
import { pagesOfParts } from "../listing.ts";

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

  count(list: (part: number) => AsyncIterable<Listed[]>): Promise<number> {
    this.#counting ??= this.#count(list).finally(() => {
      this.#own = null;
      this.#counting = null;
    });
    return this.#counting;
  }

  async #count(list: (part: number) => AsyncIterable<Listed[]>): Promise<number> {
    this.bytes = 0;
    const own = new Set(this.#inFlight);
    this.#own = own;
    for await (const page of pagesOfParts(list)) for (const { name, bytes } of page) if (!own.has(name)) this.bytes += bytes;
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
}
