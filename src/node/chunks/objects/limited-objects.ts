/** Limits a tenant's concurrent requests to an object store (store-slots.ts). */

import type { TakeMemory } from "../chunk-store.ts";
import type { BatchDeletion, DeletionAttempts, ObjectDirectory, ObjectInfo, ObjectPage, ObjectPart } from "./object-directory.ts";
import type { RequestSlots } from "./store-slots.ts";

export class LimitedObjects implements ObjectDirectory {
  readonly #objects: ObjectDirectory;
  readonly #slots: RequestSlots;

  constructor(objects: ObjectDirectory, slots: RequestSlots) {
    this.#objects = objects;
    this.#slots = slots;
  }

  put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    return this.#slots.transfers.use(() => this.#objects.put(name, body, trailer), body.length);
  }

  create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    return this.#slots.transfers.use(() => this.#objects.create(name, body, trailer), body.length);
  }

  get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    return this.#slots.transfers.use(() => this.#objects.get(name, offset, length, take), length);
  }

  hasExclusiveCreate(): Promise<boolean> {
    return this.#objects.hasExclusiveCreate();
  }

  stat(name: string): Promise<ObjectInfo | null> {
    return this.#slots.lookups.use(() => this.#objects.stat(name));
  }

  delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    return this.#slots.upkeep.use(() => this.#objects.delete(name, attempts));
  }

  deleteBatch(names: readonly string[], attempts: DeletionAttempts): Promise<BatchDeletion> {
    return this.#slots.upkeep.use(() => this.#objects.deleteBatch(names, attempts));
  }

  list(part: number, cursor?: string): Promise<ObjectPage> {
    return this.#slots.upkeep.use(() => this.#objects.list(part, cursor));
  }
}
