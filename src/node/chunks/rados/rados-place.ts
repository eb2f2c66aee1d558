/** A Ceph pool, or a namespace in it. Listings and monitor commands block, so they have their own thread. */

import { discard } from "#common/discard.ts";
import { pagesOfParts } from "../listing.ts";
import { type ObjectDirectory, objectPages } from "../objects/object-directory.ts";
import { MARK_NAME, type ObjectPlace, UNKNOWN_SPACE } from "../objects/object-place.ts";
import type { RadosPlace as Address } from "./messages.ts";
import { RadosObjects } from "./rados-objects.ts";
import { RadosThread } from "./rados-thread.ts";

/** Poll interval for the pool's free space. */
const SPACE_INTERVAL_MS = 10_000;
/** Marks have some 200 bytes. */
const MARK_MAX_BYTES = 4_096;
const NO_TRAILER = new Uint8Array(0);

export class RadosPlace implements ObjectPlace {
  readonly #transfers: RadosThread;
  readonly #lists: RadosThread;
  readonly #namespace: string;
  readonly #timer: ReturnType<typeof setInterval>;
  #space = UNKNOWN_SPACE;

  private constructor(transfers: RadosThread, lists: RadosThread, namespace: string) {
    this.#transfers = transfers;
    this.#lists = lists;
    this.#namespace = namespace;
    this.#timer = setInterval(() => void this.#refreshSpace(), SPACE_INTERVAL_MS);
    this.#timer.unref();
  }

  /** @throws NodeError with the library's message */
  static async open(address: Address, namespace: string): Promise<RadosPlace> {
    const name = `rados://${address.pool}`;
    const transfers = await RadosThread.start(address, name);
    const place = new RadosPlace(transfers, await RadosThread.start(address, name), namespace);
    await place.#refreshSpace();
    return place;
  }

  async #refreshSpace(): Promise<void> {
    try {
      this.#space = (await this.#lists.do("", { what: "free" }))?.space ?? UNKNOWN_SPACE;
    } catch (error) {
      // The monitors are unreachable or deny access. Keep the last value; writes to a full pool fail anyway.
      discard(error);
    }
  }

  async mark(name = MARK_NAME): Promise<string | null> {
    const part = await new RadosObjects(this.#transfers, this.#lists, this.#namespace).get(name, 0, MARK_MAX_BYTES);
    return part === null ? null : Buffer.from(part.bytes).toString("utf8");
  }

  async setMark(text: string, name = MARK_NAME): Promise<void> {
    await new RadosObjects(this.#transfers, this.#lists, this.#namespace).create(name, Buffer.from(text), NO_TRAILER);
  }

  objects(tenant: string): ObjectDirectory {
    return new RadosObjects(this.#transfers, this.#lists, this.#namespace === "" ? tenant : `${this.#namespace}/${tenant}`);
  }

  async names(tenant: string, prefix: string): Promise<string[]> {
    const objects = this.objects(tenant);
    const pages = await Array.fromAsync(pagesOfParts((part) => objectPages(objects, part)));
    return pages.flat().flatMap(({ name }) => (name.startsWith(prefix) ? name : []));
  }

  space(): { totalBytes: number; freeBytes: number } {
    return this.#space;
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    await Promise.all([this.#transfers.stop(), this.#lists.stop()]);
  }
}
