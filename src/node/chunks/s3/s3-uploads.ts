/**
 * The PUT requests below one prefix of a bucket. Stores differ in what they check, and only a probe shows it, not their name:
 *
 *   a wrong CRC32 is   an upload has
 *   refused            its CRC32. Over https it has no SHA-256, which takes more CPU time than all the rest
 *   ignored            its CRC32, and a signature over its SHA-256
 *   not understood     a signature over its SHA-256, and its MD5 once the store has asked for that
 *
 * Amazon requires a CRC32 or an MD5 in a bucket with Object Lock.
 *
 * With If-None-Match, a new chunk of up to 1 MiB is one request. Larger chunks, and all on other stores, take a lookup first. That probe is
 * repeated every ten minutes while a node uploads.
 */

import { createHash } from "node:crypto";
import { discard } from "#common/discard.ts";
import type { S3Client, S3Request, S3Response } from "./s3-client.ts";
import { deleteRequest } from "./s3-delete.ts";
import { CHECKSUM_MISMATCH_CODES, isLostRoute, isTransient, mayLackChecksum, NOT_IMPLEMENTED, S3RefusedError } from "./s3-errors.ts";
import { type HttpResponse, hasNoContent } from "./s3-http.ts";

/** The probe's key below the prefix. No tenant's name begins with an underscore. */
const CHECKSUM_PROBE = "_probe-checksum";
const CONDITION_PROBE = "_probe-condition-";
const PROBE_BODY = new TextEncoder().encode("kiseki");
/** A finding that can change, with the bucket's settings or the credentials, is checked again after this time. */
const FINDING_MS = 600_000;

/** The condition of a write does not hold. */
export const PRECONDITION_FAILED = 412;
export const IF_ABSENT = { "if-none-match": "*" };

/** What a store does with a header. */
type Support = "checked" | "ignored" | "rejected";
export type S3Put = Pick<S3Request, "key" | "headers" | "expected" | "expectedCodes" | "isValid"> & Required<Pick<S3Request, "body">>;

/** The result of a probe, which concurrent callers share. A failure is not kept. */
class Finding {
  readonly #probe: () => Promise<Support>;
  readonly #expiring: Support;
  #support: Promise<Support> | null = null;
  #untilMs = Number.POSITIVE_INFINITY;

  constructor(probe: () => Promise<Support>, expiring: Support) {
    this.#probe = probe;
    this.#expiring = expiring;
  }

  get(): Promise<Support> {
    if (this.#support !== null && performance.now() < this.#untilMs) return this.#support;
    this.#untilMs = Number.POSITIVE_INFINITY;
    this.#support = this.#probe();
    this.#support.then(
      (support) => {
        if (support === this.#expiring) this.#untilMs = performance.now() + FINDING_MS;
      },
      (error: unknown) => {
        discard(error);
        this.#support = null;
      },
    );
    return this.#support;
  }

  forget(): void {
    this.#support = null;
  }
}

export class S3Uploads {
  readonly #client: S3Client;
  readonly #prefix: string;
  readonly #checksums = new Finding(() => this.#probeChecksums(), "rejected");
  readonly #conditions = new Finding(() => this.#probeConditions(), "checked");
  #needsMd5 = false;
  /** The store confirms uploads with an ETag, so a response without one is not its own. */
  #sendsEtags = false;
  /** Whether the last probe of conditions found the bucket versioned, or null if that is unknown. */
  #isVersioned: boolean | null = null;

  /** `prefix` ends with a slash, unless it is empty. */
  constructor(client: S3Client, prefix: string) {
    this.#client = client;
    this.#prefix = prefix;
  }

  /** What the store does with If-None-Match. @throws NodeError */
  conditions(): Promise<Support> {
    return this.#conditions.get();
  }

  /** Uploads an object. `crc` is the CRC32 of the body, if known. @throws NodeError */
  async put(request: S3Put, crc?: number): Promise<S3Response> {
    const response = await this.#send(request, crc);
    // radosgw ignores If-None-Match once a bucket has versions.
    if (this.#isVersioned === false && versionOf(response.headers) !== null) {
      this.#isVersioned = true;
      this.#conditions.forget();
    }
    return response;
  }

  #isConfirmation(response: HttpResponse): boolean {
    if (!hasNoContent(response)) return false;
    this.#sendsEtags ||= response.headers.has("etag");
    return response.headers.has("etag") === this.#sendsEtags;
  }

  async #send(upload: S3Put, crc?: number): Promise<S3Response> {
    const request = { ...upload, isValid: (response: HttpResponse) => this.#isConfirmation(response) };
    const support = await this.#checksums.get();
    if (support !== "rejected")
      return await this.#client.send(withCrc(request, crc ?? Bun.hash.crc32(request.body), support === "checked"));
    if (this.#needsMd5) return await this.#client.send(withMd5(request));
    try {
      return await this.#client.send({ ...request, method: "PUT" });
    } catch (error) {
      if (!(error instanceof S3RefusedError && mayLackChecksum(error.refusal))) throw error;
      const response = await this.#client.send(withMd5(request));
      this.#needsMd5 = true;
      return response;
    }
  }

  async #probeChecksums(): Promise<Support> {
    const key = this.#prefix + CHECKSUM_PROBE;
    const isStored = async (crc: number): Promise<boolean> => {
      const request = withCrc({ key, body: PROBE_BODY }, crc, true);
      const response = await this.#client.send({ ...request, expectedCodes: CHECKSUM_MISMATCH_CODES });
      if (response.status >= 300) return false;
      await this.#remove(key, [response]);
      return true;
    };
    const crc = Bun.hash.crc32(PROBE_BODY);
    try {
      if (await isStored(~crc >>> 0)) return "ignored";
      return (await isStored(crc)) ? "checked" : "rejected";
    } catch (error) {
      // If the cause is not the header, the upload reports it.
      if (error instanceof S3RefusedError && !isTransient(error.refusal) && !isLostRoute(error.refusal)) return "rejected";
      throw error;
    }
  }

  /** Probes conditional writes with a new object, because an older one may date from before the bucket had versions. */
  async #probeConditions(): Promise<Support> {
    const key = `${this.#prefix}${CONDITION_PROBE}${crypto.randomUUID()}`;
    const create = () => this.#send({ key, body: PROBE_BODY, headers: IF_ABSENT, expected: [PRECONDITION_FAILED, NOT_IMPLEMENTED] });
    const first = await create();
    if (first.status === NOT_IMPLEMENTED) return "rejected";
    this.#isVersioned = versionOf(first.headers) !== null;
    const second = await create();
    const isChecked = second.status === PRECONDITION_FAILED;
    await this.#remove(key, isChecked ? [first] : [first, second]);
    return isChecked ? "checked" : "ignored";
  }

  /** Deletes the versions that these uploads of a probe have created. Nothing depends on it. */
  async #remove(key: string, uploads: readonly S3Response[]): Promise<void> {
    const remove = (versionId: string | null) => this.#client.send(deleteRequest(key, versionId));
    for (const versionId of new Set(uploads.map(({ headers }) => versionOf(headers)))) {
      // Object Lock keeps the version. A delete marker lets a lifecycle rule expire it later.
      await remove(versionId)
        .catch((error: unknown) => discard(error) ?? (versionId === null ? null : remove(null)))
        .catch(discard);
    }
  }
}

/**
 * The version id in a response, or null if the object has no version of its own. "null" is the id that such objects share, so a deletion of
 * it could hit a later one.
 */
export function versionOf(headers: Headers): string | null {
  const id = headers.get("x-amz-version-id");
  return id === "null" || id === "" ? null : id;
}

/** Some releases of Ceph check the sum only if the algorithm is named too. */
function withCrc(request: S3Put, crc: number, isBodyChecked: boolean): S3Request {
  const sum = Buffer.alloc(4);
  sum.writeUInt32BE(crc);
  const headers = { ...request.headers, "x-amz-sdk-checksum-algorithm": "CRC32", "x-amz-checksum-crc32": sum.toString("base64") };
  return { ...request, method: "PUT", headers, isBodyChecked };
}

function withMd5(request: S3Put): S3Request {
  const md5 = createHash("md5").update(request.body);
  return { ...request, method: "PUT", headers: { ...request.headers, "content-md5": md5.digest("base64") } };
}
