/** A tenant's objects, in whichever store has them: calls wait until that is known, and fail if another store has taken its address. */

import type { TakeMemory } from "../chunk-store.ts";
import type { BatchDeletion, DeletionAttempts, ObjectDirectory, ObjectInfo, ObjectPage, ObjectPart } from "../objects/object-directory.ts";
import type { StorePresence } from "./store-presence.ts";
import { Undecided } from "./tenant-places.ts";

export class PlacedObjects implements ObjectDirectory {
  readonly #find: () => Promise<ObjectDirectory>;
  readonly #inMain: ObjectDirectory;
  readonly #presence: () => StorePresence;

  constructor(find: () => Promise<ObjectDirectory>, inMain: ObjectDirectory, presence: () => StorePresence) {
    this.#presence = presence;
    this.#find = find;
    this.#inMain = inMain;
  }

  /** A full store must let chunks be read and deleted. */
  async #existing(): Promise<ObjectDirectory> {
    try {
      return await this.#find();
    } catch (error) {
      if (error instanceof Undecided) return this.#inMain;
      throw error;
    }
  }

  async #present(finding: Promise<ObjectDirectory>): Promise<ObjectDirectory> {
    const objects = await finding;
    await this.#presence().requireRecent();
    return objects;
  }

  /**
   * Checks the store's presence before a request and also afterwards, because the request's retries may have outlasted a gateway's
   * failover.
   */
  async #checked<T>(finding: Promise<ObjectDirectory>, request: (objects: ObjectDirectory) => Promise<T>): Promise<T> {
    const result = await request(await this.#present(finding));
    await this.#presence().requireRecent();
    return result;
  }

  put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    return this.#checked(this.#find(), (objects) => objects.put(name, body, trailer));
  }

  create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    return this.#checked(this.#find(), (objects) => objects.create(name, body, trailer));
  }

  async hasExclusiveCreate(): Promise<boolean> {
    return await (await this.#present(this.#find())).hasExclusiveCreate();
  }

  /** Content authenticates itself. Its absence makes fsck call a file lost, and so needs proof. */
  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    const objects = await this.#existing();
    const part = await objects.get(name, offset, length, take);
    if (part === null) await this.#presence().requireNow();
    return part;
  }

  stat(name: string): Promise<ObjectInfo | null> {
    return this.#checked(this.#existing(), (objects) => objects.stat(name));
  }

  async delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    await (await this.#present(this.#existing())).delete(name, attempts);
  }

  async deleteBatch(names: readonly string[], attempts: DeletionAttempts): Promise<BatchDeletion> {
    return await (await this.#present(this.#existing())).deleteBatch(names, attempts);
  }

  list(part: number, cursor?: string): Promise<ObjectPage> {
    return this.#checked(this.#existing(), (objects) => objects.list(part, cursor));
  }
}
