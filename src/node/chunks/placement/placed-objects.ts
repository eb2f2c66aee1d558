/** A tenant's objects, in whichever store has them: calls wait until that is known. */
import type { TakeMemory } from "../chunk-store.ts";
import type { BatchDeletion, IsWanted, ObjectDirectory, ObjectInfo, ObjectPage, ObjectPart } from "../objects/object-directory.ts";
import { Undecided } from "./tenant-places.ts";

export class PlacedObjects implements ObjectDirectory {
  readonly #find: () => Promise<ObjectDirectory>;
  readonly #inMain: ObjectDirectory;

  constructor(find: () => Promise<ObjectDirectory>, inMain: ObjectDirectory) {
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

  async put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    await (await this.#find()).put(name, body, trailer);
  }

  async create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    return await (await this.#find()).create(name, body, trailer);
  }

  async hasExclusiveCreate(): Promise<boolean> {
    return await (await this.#find()).hasExclusiveCreate();
  }

  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    return await (await this.#existing()).get(name, offset, length, take);
  }

  async stat(name: string): Promise<ObjectInfo | null> {
    return await (await this.#existing()).stat(name);
  }

  async delete(name: string, isWanted?: IsWanted): Promise<boolean> {
    return await (await this.#existing()).delete(name, isWanted);
  }

  async deleteBatch(names: readonly string[], isWanted: IsWanted): Promise<BatchDeletion> {
    return await (await this.#existing()).deleteBatch(names, isWanted);
  }

  async list(part: number, cursor?: string): Promise<ObjectPage> {
    return await (await this.#existing()).list(part, cursor);
  }
}
