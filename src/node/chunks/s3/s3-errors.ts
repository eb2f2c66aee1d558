/** Classifies an S3 store's error responses. */
import { z } from "zod";
import { REGION_PATTERN } from "../../../config/chunks-place.ts";
import { NodeError } from "../../../protocol/errors.ts";
import { parseXml } from "./s3-xml.ts";

/** The content of an error response. */
export interface S3Refusal {
  readonly status: number;
  /** S3's error code, such as NoSuchKey or SlowDown. Empty if the store or a proxy sent none. */
  readonly code: string;
  readonly hasBody: boolean;
  /** The bucket's region, if the request was sent to or signed for a different one. */
  readonly region: string | null;
}

const errorSchema = z.object({
  Error: z.object({ Code: z.string().regex(/^[A-Za-z0-9.]{1,64}$/), Region: z.string().optional() }),
});
/** Amazon redirects to the right region; a request that is signed for the wrong one gets 400. */
const WRONG_REGION_STATUSES = new Set([301, 307, 400]);

export function refusalOf({ status, headers, bytes }: { status: number; headers: Headers; bytes: Uint8Array }): S3Refusal {
  const reported = parseXml(bytes, errorSchema)?.Error;
  const region = headers.get("x-amz-bucket-region") ?? reported?.Region ?? "";
  const isWrongRegion = WRONG_REGION_STATUSES.has(status) && REGION_PATTERN.test(region);
  return { status, code: reported?.Code ?? "", hasBody: bytes.length > 0, region: isWrongRegion ? region : null };
}

/** A 404 also comes for a missing bucket, and from a proxy that has lost its route. Neither says that the object is gone. */
export function isMissingObject({ code, hasBody }: S3Refusal): boolean {
  return code === "NoSuchKey" || code === "NoSuchVersion" || !hasBody;
}

/** Amazon's and Ceph's code for a body that does not match its checksum header, and MinIO's. */
export const CHECKSUM_MISMATCH_CODES = ["BadDigest", "XAmzContentChecksumMismatch"];
/** Stores use these when they require a checksum header, but also for other faults of a request. */
const LACKING_CHECKSUM_CODES = new Set(["InvalidRequest", "InvalidArgument", "MissingContentMD5"]);

export function mayLackChecksum({ status, code }: S3Refusal): boolean {
  return status === 400 && LACKING_CHECKSUM_CODES.has(code);
}

/** Transient errors. */
const TRANSIENT_STATUSES = new Set([408, 429, 500, 502, 503, 504]);
const TRANSIENT_CODES = new Set([
  "RequestTimeout",
  "SlowDown",
  // The body was corrupted or truncated in transit.
  ...CHECKSUM_MISMATCH_CODES,
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
  // The response corrects the clock for the retry.
  "RequestTimeTooSkewed",
]);
export function isTransient({ status, code }: S3Refusal): boolean {
  return TRANSIENT_STATUSES.has(status) || TRANSIENT_CODES.has(code);
}

export function isSlowDown({ status, code }: S3Refusal): boolean {
  return status === 503 || status === 429 || code === "SlowDown";
}

const FULL_CODES = new Set(["QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded", "InsufficientCapacity"]);
const REMEDIES = new Map([
  ["NoSuchBucket", "there is no such bucket; check its name and the endpoint"],
  ["PermanentRedirect", "the bucket is at another endpoint; check --s3-endpoint and --s3-region"],
  ["AuthorizationHeaderMalformed", "the region may be wrong; set --s3-region"],
  ["InvalidAccessKeyId", "the access key is unknown"],
  ["SignatureDoesNotMatch", "the secret key is wrong"],
  ["AccessDenied", "the credentials lack permission"],
  ["ExpiredToken", "the credentials have expired"],
]);

/** Authentication failed, so other credentials may help. */
export function isAuthFailure({ status, code }: S3Refusal): boolean {
  // Amazon says ExpiredToken with 400.
  return status === 401 || status === 403 || (status === 400 && code === "ExpiredToken");
}

export class S3RefusedError extends NodeError {
  readonly refusal: S3Refusal;

  constructor(store: string, refusal: S3Refusal) {
    const isFull = refusal.status === 507 || FULL_CODES.has(refusal.code);
    super(isFull ? "no_space" : "io", `the object store ${store} ${isFull ? "is full" : `refused: ${describe(refusal)}`}`);
    this.refusal = refusal;
  }
}

function describe({ status, code }: S3Refusal): string {
  const reported = `${status}${code === "" ? "" : ` ${code}`}`;
  const remedy = REMEDIES.get(code);
  return remedy === undefined ? reported : `${remedy} (${reported})`;
}
