/** A tenant's chunks in a Ceph pool: objects named by id, in the tenant's own RADOS namespace. */
import { ptr } from "bun:ffi";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
import { giveBuffer, takeBuffer, withSpare } from "#common/transport/buffer-pool.ts";
import type { TakeMemory } from "../chunk-store.ts";
import { PAGE_ENTRIES_MAX } from "../listing.ts";
import {
  type BatchDeletion,
  type DeletionAttempts,
  NO_BATCH_DELETION,
  type ObjectDirectory,
  type ObjectInfo,
  type ObjectPage,
  type ObjectPart,
} from "../objects/object-directory.ts";
import type { AddressedMemory } from "./messages.ts";
import { RadosRefusal, type RadosThread } from "./rados-thread.ts";

/** Smaller arrays have no memory of their own, and may move while the library uses them. */
const MEMORY_MIN_BYTES = 4_096;
/** The hash has 32 bits, so a slice of this many is not halved again. */
const SLICES_MAX = 2 ** 31;

export class RadosObjects implements ObjectDirectory {
  readonly #transfers: RadosThread;
  readonly #lists: RadosThread;
  readonly #namespace: string;

  constructor(transfers: RadosThread, lists: RadosThread, namespace: string) {
    this.#transfers = transfers;
    this.#lists = lists;
    this.#namespace = namespace;
  }

  async put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    await this.#write(name, body, trailer, false);
  }

  create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    return this.#write(name, body, trailer, true);
  }

  async #write(name: string, body: Uint8Array, trailer: Uint8Array, isNew: boolean): Promise<boolean> {
    const length = body.length + trailer.length;
    const inPlace = withSpare(body, trailer.length);
    const memory = inPlace ?? takeBuffer(Math.max(MEMORY_MIN_BYTES, length));
    if (inPlace === null) memory.set(body);
    memory.set(trailer, body.length);
    const result = await this.#transfers.do(this.#namespace, { what: "put", name, isNew, memory: addressed(memory, length) }, memory);
    if (inPlace === null) giveBuffer(memory);
    return result !== null;
  }

  async hasExclusiveCreate(): Promise<boolean> {
    return true;
  }

  async get(name: string, offset: number, length: number, take: TakeMemory = takeBuffer): Promise<ObjectPart | null> {
    const memory = take(Math.max(MEMORY_MIN_BYTES, length));
    const result = await this.#transfers.do(this.#namespace, { what: "get", name, offset, memory: addressed(memory, length) }, memory);
    const totalBytes = result?.objects[0]?.bytes;
    if (result === null || totalBytes === undefined) {
      giveBuffer(memory);
      return null;
    }
    if (result.bytesRead !== Math.max(0, Math.min(length, totalBytes - offset))) {
      throw new NodeError("io", "the object store returned a different byte range than requested");
    }
    return { bytes: memory.subarray(0, result.bytesRead), totalBytes, release: () => giveBuffer(memory) };
  }

  async stat(name: string): Promise<ObjectInfo | null> {
    return (await this.#transfers.do(this.#namespace, { what: "stat", name }))?.objects[0] ?? null;
  }

  async delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    if ((await attempts?.begin()) === false) throw new NodeError("io", "the deletion of the object was cancelled");
    await this.#transfers.do(this.#namespace, { what: "delete", name }).catch((error: unknown) => {
      if (error instanceof RadosRefusal) attempts?.ended(0);
      throw error;
    });
    attempts?.ended(0);
  }

  /** RADOS has no such request. */
  async deleteBatch(): Promise<BatchDeletion> {
    return NO_BATCH_DELETION;
  }

  /** A cursor of librados cannot be kept as text. So a page is a slice of the pool's hash range, which is halved until it fits. */
  async list(part: number, cursor = `${part}/${CHUNK_PARTS}`): Promise<ObjectPage> {
    const [slice = 0, slices = 0] = cursor.split("/").map(Number);
    const max = slices < SLICES_MAX ? PAGE_ENTRIES_MAX : Number.POSITIVE_INFINITY;
    const result = await this.#lists.do(this.#namespace, { what: "list", part: slice, parts: slices, max });
    if (result === null) return await this.list(part, `${2 * slice}/${2 * slices}`);
    const isLast = (slice + 1) % (slices / CHUNK_PARTS) === 0;
    return { objects: [...result.objects], cursor: isLast ? null : `${slice + 1}/${slices}` };
  }
}

function addressed(memory: Uint8Array, length: number): AddressedMemory {
  return { address: ptr(memory), length };
}
