/**
 * The PUT requests below one prefix of a bucket. Stores differ in what they check, and only a probe shows it, not their name:
 *
 *   a wrong CRC32 is   an upload has
 *   refused            its CRC32. Over https it has no SHA-256, which takes more CPU time than all the rest
 *   ignored            its CRC32, and a signature over its SHA-256
 *   not understood     a signature over its SHA-256, and its MD5 once the store has asked for that
 *
 * Amazon requires a CRC32 or an MD5 in a bucket with Object Lock.
 */
import { createHash } from "node:crypto";
import type { S3Client, S3Request, S3Response } from "./s3-client.ts";
import { CHECKSUM_MISMATCH_CODES, isTransient, mayLackChecksum, S3RefusedError } from "./s3-errors.ts";

/** Below the prefix. No tenant's name begins with an underscore. */
const CHECKSUM_PROBE = "_probe-checksum";
/** It stays, so that a later probe is one request and adds no version. */
const CONDITION_PROBE = "_probe-condition";
const PROBE_BODY = new TextEncoder().encode("kiseki");
/** A finding that can change, with the bucket's settings or the credentials, is checked again after this time. */
const FINDING_MS = 600_000;

/** A conditional write finds the object, or meets another write of it. */
export const ALREADY_THERE = [409, 412];
/** The status with which a store without conditional writes rejects one. */
export const NOT_IMPLEMENTED = 501;
export const IF_ABSENT = { "if-none-match": "*" };

/** What a store does with a header. */
type Support = "checked" | "ignored" | "rejected";
export type S3Put = Pick<S3Request, "key" | "headers" | "body" | "expected">;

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
      () => {
        this.#support = null;
      },
    );
    return this.#support;
  }
}

export class S3Uploads {
  readonly #client: S3Client;
  readonly #prefix: string;
  readonly #checksums = new Finding(() => this.#probeChecksums(), "rejected");
  readonly #conditions = new Finding(() => this.#probeConditions(), "checked");
  #needsMd5 = false;

  /** `prefix` ends with a slash, unless it is empty. */
  constructor(client: S3Client, prefix: string) {
    this.#client = client;
    this.#prefix = prefix;
  }

  /** What the store does with If-None-Match. @throws NodeError */
  conditions(): Promise<Support> {
    return this.#conditions.get();
  }

  /** Uploads `body`, or without one copies an object. `crc`: the CRC32 of the body, if known. @throws NodeError */
  async put(request: S3Put, crc?: number): Promise<S3Response> {
    const { body } = request;
    if (body !== undefined) {
      const support = await this.#checksums.get();
      if (support !== "rejected") return await this.#client.send(withCrc(request, crc ?? Bun.hash.crc32(body), support === "checked"));
      if (this.#needsMd5) return await this.#client.send(withMd5(request));
    }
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
      return (await this.#client.send({ ...request, expectedCodes: CHECKSUM_MISMATCH_CODES })).status < 300;
    };
    const crc = Bun.hash.crc32(PROBE_BODY);
    try {
      const support = (await isStored(~crc >>> 0)) ? "ignored" : (await isStored(crc)) ? "checked" : "rejected";
      // Nothing depends on it, and a backup's credentials need not allow it.
      await this.#client.send({ method: "DELETE", key, expected: [404] }).catch(() => undefined);
      return support;
    } catch (error) {
      // If the cause is not the header, the upload reports it.
      if (error instanceof S3RefusedError && !isTransient(error.refusal)) return "rejected";
      throw error;
    }
  }

  async #probeConditions(): Promise<Support> {
    const request = { key: this.#prefix + CONDITION_PROBE, body: PROBE_BODY, headers: IF_ABSENT };
    // The first may create the object.
    for (let i = 0; i < 2; i++) {
      const { status } = await this.put({ ...request, expected: [...ALREADY_THERE, NOT_IMPLEMENTED] });
      if (status === NOT_IMPLEMENTED) return "rejected";
      if (ALREADY_THERE.includes(status)) return "checked";
    }
    return "ignored";
  }
}

/** Some releases of Ceph check the sum only if the algorithm is named too. */
function withCrc(request: S3Put, crc: number, isBodyChecked: boolean): S3Request {
  const sum = Buffer.alloc(4);
  sum.writeUInt32BE(crc);
  const headers = { ...request.headers, "x-amz-sdk-checksum-algorithm": "CRC32", "x-amz-checksum-crc32": sum.toString("base64") };
  return { ...request, method: "PUT", headers, isBodyChecked };
}

function withMd5(request: S3Put): S3Request {
  const md5 = createHash("md5").update(request.body ?? "");
  return { ...request, method: "PUT", headers: { ...request.headers, "content-md5": md5.digest("base64") } };
}
