/** A tenant's chunks in a Ceph pool: objects named by id, in the tenant's own RADOS namespace. */
import { ptr } from "bun:ffi";
import { NodeError } from "../../../protocol/errors.ts";
import { CHUNK_PARTS } from "../../../protocol/limits.ts";
import { giveBuffer, takeBuffer, withSpare } from "../../../transport/buffer-pool.ts";
import type { TakeMemory } from "../chunk-store.ts";
import type { IsWanted, ObjectDirectory, ObjectInfo, ObjectPart } from "../objects/object-directory.ts";
import type { AddressedMemory } from "./messages.ts";
import type { RadosThread } from "./rados-thread.ts";

/** Smaller arrays have no memory of their own, and may move while the library uses them. */
const MEMORY_MIN_BYTES = 4_096;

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

  async touch(name: string): Promise<boolean> {
    return (await this.#transfers.do(this.#namespace, { what: "touch", name })) !== null;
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

  async delete(name: string, isWanted?: IsWanted): Promise<boolean> {
    if ((await isWanted?.()) === false) throw new NodeError("io", "the deletion of the object was cancelled");
    await this.#transfers.do(this.#namespace, { what: "delete", name });
    return true;
  }

  async list(part: number): Promise<(ObjectInfo & { readonly name: string })[]> {
    const result = await this.#lists.do(this.#namespace, { what: "list", part, parts: CHUNK_PARTS });
    return [...(result?.objects ?? [])];
  }
}

function addressed(memory: Uint8Array, length: number): AddressedMemory {
  return { address: ptr(memory), length };
}
