/** A backup in a bucket, or below a prefix in it. Large files are split into objects PATH/00000000, PATH/00000001 ... */

import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { type ChunkNames, namesByNumber } from "#node/chunks/chunk-names.ts";
import { DeletionNotices } from "#node/chunks/fence/deletion-notices.ts";
import { prefixPlace } from "#node/chunks/nesting/prefix-place.ts";
import { requireFreeForBackup } from "#node/chunks/nesting/rules.ts";
import type { DeletionAttempts } from "#node/chunks/objects/object-directory.ts";
import type { S3Client } from "#node/chunks/s3/s3-client.ts";
import { deleteRequest } from "#node/chunks/s3/s3-delete.ts";
import { OBJECT_OR_MISSING } from "#node/chunks/s3/s3-errors.ts";
import { listDirectories, listObjects } from "#node/chunks/s3/s3-list.ts";
import { S3Uploads } from "#node/chunks/s3/s3-uploads.ts";
import type { BackupStore, StoredFile } from "./store.ts";
import { StoreLock } from "./store-lock.ts";

/** Each part is one request, which must finish within its timeout. */
const PART_BYTES = 4 * MIB;
const PART_DIGITS = 8;

/** The directory of the deletion notices. */
const NOTICES = "notices";

export class S3Store implements BackupStore {
  readonly #client: S3Client;
  /** The key prefix, which ends with a slash, unless it is empty. */
  readonly #prefix: string;
  readonly #uploads: S3Uploads;
  /** A backup has no ledger, so the notices alone fence its deletions (src/node/chunks/fence/deletion-fence.ts). */
  readonly #notices = new DeletionNotices(
    {
      create: (name, content) => this.put(`${NOTICES}/${name}`, content),
      get: (name) => this.get(`${NOTICES}/${name}`),
      delete: (name) => this.remove(`${NOTICES}/${name}`),
      names: () => Array.fromAsync(this.files(NOTICES)),
    },
    "all",
  );

  #lock: StoreLock | null = null;

  constructor(client: S3Client, prefix: string) {
    this.#client = client;
    this.#prefix = prefix === "" ? "" : `${prefix}/`;
    this.#uploads = new S3Uploads(client, this.#prefix);
  }

  requireOwnPlace(): Promise<void> {
    return requireFreeForBackup(prefixPlace(this.#client, this.#prefix));
  }

  async *files(directory: string): AsyncGenerator<string> {
    for await (const { name } of this.entries(directory)) yield name;
  }

  async *entries(directory: string): AsyncGenerator<StoredFile> {
    const prefix = `${this.#prefix}${directory}/`;
    for await (const { key, bytes, modified = "" } of listObjects(this.#client, prefix))
      yield { name: key.slice(prefix.length), bytes, modifiedMs: Date.parse(modified) };
  }

  async directories(directory: string): Promise<string[]> {
    return await listDirectories(this.#client, `${this.#prefix}${directory}/`);
  }

  async put(path: string, content: Uint8Array): Promise<void> {
    await this.#uploads.put({ key: this.#prefix + path, body: new Uint8Array(content) });
  }

  async get(path: string): Promise<Uint8Array | null> {
    const { status, bytes } = await this.#client.send({ method: "GET", key: this.#prefix + path, ...OBJECT_OR_MISSING });
    return status === 404 ? null : bytes;
  }

  async write(path: string, content: AsyncIterable<Uint8Array>): Promise<void> {
    let parts = 0;
    let buffered: Uint8Array[] = [];
    let bytes = 0;
    const send = async (): Promise<void> => {
      await this.put(partOf(path, parts++), Buffer.concat(buffered));
      buffered = [];
      bytes = 0;
    };
    for await (let rest of content) {
      while (bytes + rest.length >= PART_BYTES) {
        buffered.push(rest.subarray(0, PART_BYTES - bytes));
        rest = rest.subarray(PART_BYTES - bytes);
        await send();
      }
      // The iterator may reuse its memory.
      buffered.push(rest.slice());
      bytes += rest.length;
    }
    // The last part is shorter than the others, or empty, which marks the end.
    await send();
  }

  async *read(path: string): AsyncGenerator<Uint8Array> {
    for (let part = 0; ; part++) {
      const bytes = await this.get(partOf(path, part));
      if (bytes === null) throw new NodeError("not_found", `${partOf(path, part)}: not in the object store`);
      yield bytes;
      if (bytes.length < PART_BYTES) return;
    }
  }

  async remove(path: string): Promise<void> {
    await this.#client.send(deleteRequest(this.#prefix + path));
    for await (const name of this.files(path)) await this.#client.send(deleteRequest(`${this.#prefix}${path}/${name}`));
  }

  async removeChunks(directory: string, names: readonly string[]): Promise<void> {
    const withdraw = await this.#notices.post(names);
    let unsettled = 0;
    const attempts: DeletionAttempts = {
      begin: () => ++unsettled > 0,
      ended: (lateMs) => {
        if (lateMs === 0) unsettled--;
      },
    };
    try {
      await this.confirmLock();
      for (const name of names) await this.#client.send({ ...deleteRequest(`${this.#prefix}${directory}/${name}`), attempts });
    } finally {
      if (unsettled === 0) await withdraw();
    }
  }

  async chunkNames(): Promise<ChunkNames> {
    const unsafe = await this.#notices.read();
    return namesByNumber((id) => (unsafe.get(id) ?? -1) + 1);
  }

  async lock(): Promise<void> {
    const lock = new StoreLock(this);
    await lock.acquire();
    this.#lock = lock;
  }

  async confirmLock(): Promise<void> {
    await this.#lock?.confirm();
  }

  async hold(path: string): Promise<AsyncDisposable> {
    const lock = new StoreLock(this, path);
    await lock.acquire();
    return { [Symbol.asyncDispose]: () => lock.release() };
  }

  async isHeld(path: string): Promise<boolean> {
    if (this.#lock === null) throw new Error("the backup's place is not locked");
    return await this.#lock.hasReader(path);
  }

  async close(): Promise<void> {
    await this.#lock?.release();
  }
}

function partOf(path: string, part: number): string {
  return `${path}/${part.toString().padStart(PART_DIGITS, "0")}`;
}
