/** A bucket, or a prefix in it. */

import type { Place } from "../nesting/place.ts";
import { prefixPlace } from "../nesting/prefix-place.ts";
import type { ObjectDirectory } from "../objects/object-directory.ts";
import { MARK_NAME, type ObjectPlace, UNKNOWN_SPACE } from "../objects/object-place.ts";
import type { S3Client } from "./s3-client.ts";
import { NOT_IMPLEMENTED, OBJECT_OR_MISSING } from "./s3-errors.ts";
import { S3Objects } from "./s3-objects.ts";
import { IF_ABSENT, PRECONDITION_FAILED, S3Uploads } from "./s3-uploads.ts";

export class S3Place implements ObjectPlace {
  readonly nesting: Place;
  readonly #client: S3Client;
  /** The key prefix, which ends with a slash, unless it is empty. */
  readonly #prefix: string;
  readonly #uploads: S3Uploads;

  /** `prefix` has no slashes at its ends, and may be empty. */
  constructor(client: S3Client, prefix: string) {
    this.#client = client;
    this.#prefix = prefix === "" ? "" : `${prefix}/`;
    this.nesting = prefixPlace(client, this.#prefix);
    this.#uploads = new S3Uploads(client, this.#prefix);
  }

  async mark(name = MARK_NAME): Promise<string | null> {
    const { status, bytes } = await this.#client.send({ method: "GET", key: `${this.#prefix}${name}`, ...OBJECT_OR_MISSING });
    return status === 404 ? null : Buffer.from(bytes).toString("utf8");
  }

  async setMark(text: string, name = MARK_NAME): Promise<void> {
    const request = { key: `${this.#prefix}${name}`, body: Buffer.from(text) };
    const { status } = await this.#uploads.put({ ...request, headers: IF_ABSENT, expected: [PRECONDITION_FAILED, NOT_IMPLEMENTED] });
    // A plain PUT acts as on stores that ignore the condition: callers read before and after, and `tenant place` refuses both kinds.
    if (status === NOT_IMPLEMENTED) await this.#uploads.put(request);
  }

  objects(tenant: string): ObjectDirectory {
    return new S3Objects(this.#client, `${this.#prefix}${tenant}/`, this.#uploads);
  }

  async names(tenant: string, prefix: string): Promise<string[]> {
    return await new S3Objects(this.#client, `${this.#prefix}${tenant}/`, this.#uploads).names(prefix);
  }

  space(): { totalBytes: number; freeBytes: number } {
    return UNKNOWN_SPACE;
  }

  /** Connections that are idle end by themselves. */
  async close(): Promise<void> {}
}
