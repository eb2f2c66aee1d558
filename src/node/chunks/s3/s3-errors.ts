/**
 * Classifies an S3 store's error responses, by Amazon's list of error codes and what Ceph, MinIO and gateways add to it.
 *
 * - Retried: no response, 408, 409, 429, 499, and 5xx except 501 and 507; 200 with an error or a proxy's page; an upload's 200 without the
 *   store's usual ETag; a listing's 200 with invalid XML; a throttling code with any status.
 * - 404 NoSuchKey: the object is missing. A 404 without an S3 error, as from a gateway, is retried for 12 s, unless the node has never
 *   reached the store.
 * - 401, 403, or 400 for an expired token: retried only with new credentials or a corrected clock. A 403 never means "missing".
 * - 507, or a quota's error: ENOSPC. Any other error, such as NoSuchBucket, fails at once.
 */

import { z } from "zod";
import { REGION_PATTERN } from "#common/config/chunks-place.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { ANY_TIME_MS } from "../chunk-names.ts";
import { type HttpResponse, isObject } from "./s3-http.ts";
import { parseXml } from "./s3-xml.ts";

/** The content of an error response. */
export interface S3Refusal {
  readonly status: number;
  /** S3's error code, such as NoSuchKey or SlowDown. Empty if the store or a proxy sent none. */
  readonly code: string;
  /** The bucket's region, if the request was sent to or signed for a different one. */
  readonly region: string | null;
}

const errorSchema = z.object({
  Error: z.object({ Code: z.string().regex(/^[A-Za-z0-9.]{1,64}$/), Region: z.string().optional() }),
});
/** Amazon redirects to the right region; a request that is signed for the wrong one gets 400. */
const WRONG_REGION_STATUSES = new Set([301, 307, 400]);

/** The codes that Amazon's SDKs take for throttling. Most of them come with status 400. */
const THROTTLING_CODES = new Set([
  "SlowDown",
  "Throttling",
  "ThrottlingException",
  "ThrottledException",
  "RequestThrottled",
  "RequestThrottledException",
  "EC2ThrottledException",
  "TooManyRequestsException",
  "RequestLimitExceeded",
  "BandwidthLimitExceeded",
  "LimitExceededException",
  "ProvisionedThroughputExceededException",
  "PriorRequestNotComplete",
  "TransactionInProgressException",
]);
const TIMEOUT_CODES = new Set(["RequestTimeout", "RequestTimeoutException"]);

/** S3 passes on an error of its key service with the prefix "KMS.". */
function isThrottling(code: string): boolean {
  return THROTTLING_CODES.has(code.replace(/^KMS\./, ""));
}

/** Whether the store was too busy to judge the request, so that the status says nothing about the request or the store's features. */
export function isOverloaded({ code }: Pick<S3Refusal, "code">): boolean {
  return isThrottling(code) || TIMEOUT_CODES.has(code);
}

/** A larger body is no error document, and is not parsed as one. */
const ERROR_MAX_BYTES = 16 * 1_024;

/** An error inside a 200 has no status of its own. Any code but a denial counts as the store's own failure. */
export function embeddedRefusal(code: string): S3Refusal {
  return { status: code === "AccessDenied" ? 403 : isThrottling(code) ? 503 : 500, code, region: null };
}

/** The error in a response, or null for a success. A store that fails after its first response byte reports the error with status 200. */
export function refusalOf(method: string, response: HttpResponse): S3Refusal | null {
  const { status, headers, bytes } = response;
  // An object's content is a client's choice, and may look like an error.
  if (method === "GET" && isObject(response)) return null;
  const reported = bytes.length === 0 || bytes.length > ERROR_MAX_BYTES ? undefined : parseXml(bytes, errorSchema)?.Error;
  if (status < 300) return reported === undefined ? null : embeddedRefusal(reported.Code);
  const region = headers.get("x-amz-bucket-region") ?? reported?.Region ?? "";
  const isWrongRegion = WRONG_REGION_STATUSES.has(status) && REGION_PATTERN.test(region);
  return { status, code: reported?.Code ?? "", region: isWrongRegion ? region : null };
}

/** Only these codes say that an object is gone. A 404 also comes for a missing bucket, and from a gateway. */
export const MISSING_CODES = ["NoSuchKey", "NoSuchVersion"];

/** The request options for a GET of an object that may be missing. Its response has status 404 then. */
export const OBJECT_OR_MISSING = { expectedCodes: MISSING_CODES, isValid: isObject };

/** A gateway has no route to the store. */
export function isLostRoute({ status, code }: S3Refusal): boolean {
  return status === 404 && code === "";
}

/** The status with which a store rejects a feature that it lacks. */
export const NOT_IMPLEMENTED = 501;
const INSUFFICIENT_STORAGE = 507;
/** A timeout: radosgw's for its OSDs, or a gateway's for its client. */
const TIMEOUT_STATUSES = new Set([408, 499]);
/**
 * Throttling, a conflict and a lost route say that the request was refused, but not that no part of the store had begun it. They are too
 * common to be remembered for ever. This is twice the minute after which common gateways abandon a request.
 */
const REFUSED_LATE_MS = 120_000;

/** How long after this response the store may still execute the request (../fence/deletion-fence.ts). */
export function lateMsOf(refusal: S3Refusal): number {
  const { status, code } = refusal;
  if (isThrottling(code) || status === 429 || status === 409 || isLostRoute(refusal)) return REFUSED_LATE_MS;
  return (status >= 500 && status !== NOT_IMPLEMENTED) || TIMEOUT_STATUSES.has(status) || TIMEOUT_CODES.has(code) ? ANY_TIME_MS : 0;
}

/** Amazon's and Ceph's code for a body that does not match its checksum header, and MinIO's. */
export const CHECKSUM_MISMATCH_CODES = ["BadDigest", "XAmzContentChecksumMismatch"];
/** Stores use these codes when they require a checksum header, but also for other faults of a request. */
const LACKING_CHECKSUM_CODES = new Set(["InvalidRequest", "InvalidArgument", "MissingContentMD5"]);

export function mayLackChecksum({ status, code }: S3Refusal): boolean {
  return status === 400 && LACKING_CHECKSUM_CODES.has(code);
}

/** The statuses of transient failures. 409 means that the request has met another one for its object, which may yet fail. */
const TRANSIENT_STATUSES = new Set([...TIMEOUT_STATUSES, 409, 429]);
const TRANSIENT_CODES = new Set([
  // The body was corrupted or truncated in transit.
  ...CHECKSUM_MISMATCH_CODES,
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
  // The response corrects the clock for the retry.
  "RequestTimeTooSkewed",
]);
export function isTransient({ status, code }: S3Refusal): boolean {
  if (isFull({ status, code }) || status === NOT_IMPLEMENTED) return false;
  return status >= 500 || TRANSIENT_STATUSES.has(status) || TRANSIENT_CODES.has(code) || isOverloaded({ code });
}

export function isSlowDown({ status, code }: S3Refusal): boolean {
  return status === 503 || status === 429 || isThrottling(code);
}

const FULL_CODES = new Set(["QuotaExceeded", "XMinioStorageFull", "XMinioAdminBucketQuotaExceeded", "InsufficientCapacity"]);

function isFull({ status, code }: Pick<S3Refusal, "status" | "code">): boolean {
  return status === INSUFFICIENT_STORAGE || FULL_CODES.has(code);
}

const REMEDIES = new Map([
  ["NoSuchBucket", "there is no such bucket; check its name and the endpoint"],
  ["PermanentRedirect", "the bucket is at another endpoint; check --s3-endpoint and --s3-region"],
  ["AuthorizationHeaderMalformed", "the region may be wrong; set --s3-region"],
  ["InvalidAccessKeyId", "the access key is unknown"],
  ["SignatureDoesNotMatch", "the secret key is wrong"],
  ["AccessDenied", "the credentials lack permission"],
  ["ExpiredToken", "the credentials have expired"],
  ["InvalidObjectState", "the object is archived; restore it, and remove the bucket's lifecycle rule"],
]);
const READ_DENIED =
  "the credentials lack permission; allow s3:GetObject, and s3:ListBucket on the whole bucket, without which a store may deny the read of a missing object";
/** Amazon sends these codes of a bad session token with 400. */
const TOKEN_CODES = new Set(["ExpiredToken", "InvalidToken", "TokenRefreshRequired"]);

/** Authentication failed, so other credentials may help. */
export function isAuthFailure({ status, code }: S3Refusal): boolean {
  return status === 401 || status === 403 || TOKEN_CODES.has(code);
}

export class S3RefusedError extends NodeError {
  readonly refusal: S3Refusal;

  /** `isRead` says that the request was the GET of an object. */
  constructor(store: string, refusal: S3Refusal, isRead: boolean) {
    super(
      isFull(refusal) ? "no_space" : "io",
      `the object store ${store} ${isFull(refusal) ? "is full" : `refused: ${describe(refusal, isRead)}`}`,
    );
    this.refusal = refusal;
  }
}

function describe(refusal: S3Refusal, isRead: boolean): string {
  const { status, code } = refusal;
  if (isLostRoute(refusal)) return "404 without an S3 error; check the endpoint, and any gateway in front of the store";
  const reported = `${status}${code === "" ? "" : ` ${code}`}`;
  const isDenied = status === 403 && (code === "AccessDenied" || code === "");
  const remedy = isRead && isDenied ? READ_DENIED : REMEDIES.get(code);
  return remedy === undefined ? reported : `${remedy} (${reported})`;
}
