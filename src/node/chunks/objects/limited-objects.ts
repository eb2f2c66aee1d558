/** Limits a tenant's concurrent object transfers to its share of the slots. */

import type { TakeMemory } from "../chunk-store.ts";
import type { TenantSlots } from "../disk-slots.ts";
import type { IsWanted, ObjectDirectory, ObjectInfo, ObjectPart } from "./object-directory.ts";

export class LimitedObjects implements ObjectDirectory {
  readonly #objects: ObjectDirectory;
  readonly #slots: TenantSlots;

  constructor(objects: ObjectDirectory, slots: TenantSlots) {
    this.#objects = objects;
    this.#slots = slots;
  }

  put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    return this.#slots.use(() => this.#objects.put(name, body, trailer));
  }

  create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    return this.#slots.use(() => this.#objects.create(name, body, trailer));
  }

  get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    return this.#slots.use(() => this.#objects.get(name, offset, length, take));
  }

  touch(name: string): Promise<boolean> {
    return this.#objects.touch(name);
  }

  stat(name: string): Promise<ObjectInfo | null> {
    return this.#objects.stat(name);
  }

  delete(name: string, isWanted?: IsWanted): Promise<boolean> {
    return this.#objects.delete(name, isWanted);
  }

  list(part: number): Promise<(ObjectInfo & { readonly name: string })[]> {
    return this.#objects.list(part);
  }
}
