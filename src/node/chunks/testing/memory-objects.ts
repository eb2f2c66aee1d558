/** In-memory objects for tests, which count their reads. */
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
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

export class MemoryObjects implements ObjectDirectory {
  readonly objects = new Map<string, { bytes: Buffer; modifiedMs: number }>();
  gets = 0;

  async put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    await Bun.sleep(0);
    this.objects.set(name, { bytes: Buffer.concat([body, trailer]), modifiedMs: Date.now() });
  }

  async create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    await Bun.sleep(0);
    if (this.objects.has(name)) return false;
    this.objects.set(name, { bytes: Buffer.concat([body, trailer]), modifiedMs: Date.now() });
    return true;
  }

  async hasExclusiveCreate(): Promise<boolean> {
    return true;
  }

  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    this.gets++;
    await Bun.sleep(0);
    const object = this.objects.get(name);
    if (object === undefined) return null;
    const part = object.bytes.subarray(offset, offset + length);
    const memory = take === undefined ? new Uint8Array(part.length) : take(part.length);
    memory.set(part);
    return { bytes: memory.subarray(0, part.length), totalBytes: object.bytes.length };
  }

  async stat(name: string): Promise<ObjectInfo | null> {
    const object = this.objects.get(name);
    return object === undefined ? null : { bytes: object.bytes.length, modifiedMs: object.modifiedMs };
  }

  async delete(name: string, attempts?: DeletionAttempts): Promise<void> {
    if ((await attempts?.begin()) === false) throw new NodeError("io", "cancelled");
    this.objects.delete(name);
    attempts?.ended(0);
  }

  async deleteBatch(_names: readonly string[], _attempts: DeletionAttempts): Promise<BatchDeletion> {
    return NO_BATCH_DELETION;
  }

  async list(part: number, cursor = ""): Promise<ObjectPage> {
    const left = [...this.objects]
      .filter(([name]) => Number.parseInt(name.slice(0, 2), 16) % CHUNK_PARTS === part && name > cursor)
      .sort(([a], [b]) => (a < b ? -1 : 1));
    const objects = left.slice(0, PAGE_ENTRIES_MAX).map(([name, { bytes, modifiedMs }]) => ({ name, bytes: bytes.length, modifiedMs }));
    return { objects, cursor: left.length > objects.length ? (objects.at(-1)?.name ?? null) : null };
  }
}
