import { NodeError } from "../../../protocol/errors.ts";
import { giveBuffer, takeBuffer } from "../../../transport/buffer-pool.ts";
import { parseChunkName } from "../chunk-names.ts";
import type { TakeMemory } from "../chunk-store.ts";
import {
  type BatchDeletion,
  type IsWanted,
  NO_BATCH_DELETION,
  type ObjectDirectory,
  type ObjectInfo,
  type ObjectPage,
  type ObjectPart,
} from "../objects/object-directory.ts";
import { storedCrc } from "../trailer.ts";
import type { S3Client, S3Request, S3Response } from "./s3-client.ts";
import { deletedKeys, deleteRequest } from "./s3-delete.ts";
import { listPage } from "./s3-list.ts";
import { ALREADY_THERE, IF_ABSENT, type S3Put, S3Uploads, versionOf } from "./s3-uploads.ts";

/** An abandoned request may wait in a proxy or the store's queue for this long, and still execute. */
const ECHO_MS = 15_000;
/** A store that has refused DeleteObjects is asked again after this time, because the cause may have been expired credentials. */
const BATCH_RETRY_MS = 60_000;
/** The store reports whole seconds, and the correction of its clock is as coarse. */
const STORE_CLOCK_ERROR_MS = 4_000;

export class S3Objects implements ObjectDirectory {
  readonly #client: S3Client;
  /** Ends with a slash. */
  readonly #prefix: string;
  readonly #uploads: S3Uploads;
  /** Objects that an earlier deletion may still remove, even after a new put. */
  readonly #echoes = new Map<string, Promise<void>>();
  #batchRefusedMs = Number.NEGATIVE_INFINITY;

  /** `uploads`: shared by the tenants of a store, so that it is probed once. */
  constructor(client: S3Client, prefix: string, uploads = new S3Uploads(client, prefix)) {
    this.#uploads = uploads;
    this.#client = client;
    this.#prefix = prefix;
  }

  #key(name: string): string {
    return `${this.#prefix}${name.slice(0, 2)}/${name}`;
  }

  async put(name: string, body: Uint8Array, trailer: Uint8Array): Promise<void> {
    await this.#write(name, body, trailer, {});
  }

  async create(name: string, body: Uint8Array, trailer: Uint8Array): Promise<boolean> {
    const options = (await this.#uploads.conditions()) === "rejected" ? {} : { headers: IF_ABSENT, expected: ALREADY_THERE };
    const begunMs = Date.now();
    const { status, hasEcho } = await this.#write(name, body, trailer, options, storedCrc(trailer));
    // An earlier attempt, whose response was lost, may have created it.
    return status < 300 || (hasEcho && (await this.#wasWritten(name, Buffer.concat([body, trailer]), begunMs)));
  }

  async hasExclusiveCreate(): Promise<boolean> {
    return (await this.#uploads.conditions()) === "checked";
  }

  async #wasWritten(name: string, content: Buffer, sinceMs: number): Promise<boolean> {
    if (((await this.stat(name))?.modifiedMs ?? 0) < sinceMs - STORE_CLOCK_ERROR_MS) return false;
    const part = await this.get(name, 0, content.length);
    return part?.totalBytes === content.length && content.equals(part.bytes);
  }

  /** Waits for earlier deletions. */
  async #write(
    name: string,
    body: Uint8Array,
    trailer: Uint8Array,
    options: Omit<S3Put, "key" | "body">,
    crc?: number,
  ): Promise<S3Response> {
    await this.#echoes.get(name);
    const whole = takeBuffer(body.length + trailer.length) as Uint8Array<ArrayBuffer>;
    whole.set(body);
    whole.set(trailer, body.length);
    const response = await this.#uploads.put({ ...options, key: this.#key(name), body: whole }, crc);
    // An attempt that was given up may still read it, and so may one that the store has refused before its end.
    if (!response.hasEcho && response.status < 300) giveBuffer(whole);
    return response;
  }

  async replace(name: string, body: Uint8Array): Promise<void> {
    const { status, headers } = await this.#firstByte(name);
    const before = status < 300 ? versionOf(headers) : null;
    await this.put(name, body, new Uint8Array(0));
    if (before !== null) await this.#deleteIfReplaced(name, before);
  }

  /** Deletes an earlier version, once the store shows that it is no longer the current one. */
  async #deleteIfReplaced(name: string, versionId: string): Promise<void> {
    const { status, headers } = await this.#firstByte(name);
    if (status >= 300 || (versionOf(headers) ?? versionId) === versionId) return;
    // Object Lock or the bucket's policy may forbid it. Nothing depends on it.
    await this.#client.send({ method: "DELETE", key: this.#key(name), query: { versionId }, expected: [404] }).catch(() => undefined);
  }

  async get(name: string, offset: number, length: number, take?: TakeMemory): Promise<ObjectPart | null> {
    const { status, headers, bytes } = await this.#client.send({
      method: "GET",
      key: this.#key(name),
      headers: { range: `bytes=${offset}-${offset + length - 1}` },
      expected: [404, 416],
    });
    if (status === 404) return null;
    if (status === 416) {
      const info = await this.stat(name);
      return info === null ? null : { bytes: new Uint8Array(0), totalBytes: info.bytes };
    }
    const [, start, totalBytes] = /^bytes (\d+)-\d+\/(\d+)$/.exec(headers.get("content-range") ?? "") ?? [];
    if (status !== 206 || Number(start) !== offset || bytes.length !== Math.min(length, Number(totalBytes) - offset)) {
      throw new NodeError("io", "the object store returned a different byte range than requested");
    }
    if (take === undefined) return { bytes, totalBytes: Number(totalBytes) };
    const memory = take(bytes.length);
    memory.set(bytes);
    return { bytes: memory.subarray(0, bytes.length), totalBytes: Number(totalBytes) };
  }

  /** Waits for earlier deletions. */
  async stat(name: string): Promise<ObjectInfo | null> {
    await this.#echoes.get(name);
    const { status, headers, bytes } = await this.#firstByte(name);
    if (status === 404) return null;
    // An empty object has no first byte, and the error has no date. It is corrupt, so its age protects nothing.
    if (status === 416) return { bytes: 0, modifiedMs: 0 };
    const size = status === 206 ? Number(/\/(\d+)$/.exec(headers.get("content-range") ?? "")?.[1]) : bytes.length;
    if (Number.isNaN(size)) throw new NodeError("io", "the object store does not report the size of an object");
    return { bytes: size, modifiedMs: this.#ownTime(headers.get("last-modified")) };
  }

  /** Instead of HEAD, whose 404 has no body to tell a missing object from a missing bucket. */
  #firstByte(name: string): Promise<S3Response> {
    return this.#client.send({ method: "GET", key: this.#key(name), headers: { range: "bytes=0-0" }, expected: [404, 416] });
  }

  #ownTime(text: string | null | undefined): number {
    const time = Date.parse(text ?? "") - this.#client.skewMs;
    if (Number.isNaN(time)) throw new NodeError("io", "the object store does not report the modification time of an object");
    return time;
  }

  async delete(name: string, isWanted?: IsWanted): Promise<boolean> {
    return !(await this.#sendDeletion({ method: "DELETE", key: this.#key(name), expected: [404] }, [name], isWanted)).hasEcho;
  }

  async deleteBatch(names: readonly string[], isWanted: IsWanted): Promise<BatchDeletion> {
    if (performance.now() - this.#batchRefusedMs < BATCH_RETRY_MS) return NO_BATCH_DELETION;
    const response = await this.#sendDeletion(deleteRequest(names.map((name) => this.#key(name))), names, isWanted);
    const keys = deletedKeys(response);
    if (keys === null) this.#batchRefusedMs = performance.now();
    return { deleted: new Set(names.filter((name) => keys?.has(this.#key(name)))), isOver: !response.hasEcho };
  }

  async #sendDeletion(request: S3Request, names: readonly string[], isWanted: IsWanted = () => true): Promise<S3Response> {
    let hasEcho = false;
    const isAttempted = async (): Promise<boolean> => {
      if (!(await isWanted())) return false;
      hasEcho = true;
      return true;
    };
    try {
      const response = await this.#client.send({ ...request, isWanted: isAttempted });
      hasEcho = response.hasEcho;
      return response;
    } finally {
      if (hasEcho) for (const name of names) this.#expectEcho(name);
    }
  }

  #expectEcho(name: string): void {
    const over = Promise.withResolvers<void>();
    this.#echoes.set(name, over.promise);
    setTimeout(() => {
      if (this.#echoes.get(name) === over.promise) this.#echoes.delete(name);
      over.resolve();
    }, ECHO_MS).unref();
  }

  async list(part: number, cursor?: string): Promise<ObjectPage> {
    const page = await listPage(this.#client, { prefix: `${this.#prefix}${part.toString(16).padStart(2, "0")}/` }, cursor);
    const objects = page.objects.flatMap(({ key, bytes, modified }) => {
      const name = key.slice(key.lastIndexOf("/") + 1);
      return parseChunkName(name) === null ? [] : [{ name, bytes, modifiedMs: this.#ownTime(modified) }];
    });
    return { objects, cursor: page.token };
  }
}
