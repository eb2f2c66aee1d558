/** What an S3 store's refusals mean. */
import { NodeError } from "../../../protocol/errors.ts";

/** What was said with an answer that is no success. */
export interface S3Refusal {
  readonly status: number;
  /** As S3 names it: NoSuchKey, SlowDown. Empty where the store (or something between) says nothing. */
  readonly code: string;
}

export function refusalOf(status: number, body: string): S3Refusal {
  return { status, code: /<Code>([A-Za-z0-9.]{1,64})<\/Code>/.exec(body)?.[1] ?? "" };
}

/** It may go well the next time. */
const PASSING_STATUSES = new Set([408, 429, 500, 502, 503, 504]);
const PASSING_CODES = new Set([
  "RequestTimeout",
  "SlowDown",
  // What came is not what was sent: the way between changed or cut it.
  "BadDigest",
  "IncompleteBody",
  "XAmzContentSHA256Mismatch",
  // The clock is set by the store's answer.
  "RequestTimeTooSkewed",
]);
export function isPassing({ status, code }: S3Refusal): boolean {
  return PASSING_STATUSES.has(status) || PASSING_CODES.has(code);
}

export function isSlowDown({ status, code }: S3Refusal): boolean {
  return status === 503 || status === 429 || code === "SlowDown";
}

const FULL_CODES = new Set(["QuotaExceeded", "XMinioStorageFull", "InsufficientCapacity"]);
const REMEDIES = new Map([
  ["NoSuchBucket", "there is no such bucket"],
  ["InvalidAccessKeyId", "it does not know the access key"],
  ["SignatureDoesNotMatch", "the secret key is wrong"],
  ["AccessDenied", "the credentials do not allow it"],
  ["ExpiredToken", "the credentials have ended"],
]);

/** Who the node is was not accepted: other credentials may help. */
export function isStranger({ status, code }: S3Refusal): boolean {
  // Amazon says ExpiredToken with 400, and to a HEAD without a code.
  return status === 401 || status === 403 || (status === 400 && (code === "ExpiredToken" || code === ""));
}

export function refused(store: string, refusal: S3Refusal): NodeError {
  const { status, code } = refusal;
  if (status === 507 || FULL_CODES.has(code)) return new NodeError("no_space", `the object store ${store} is full`);
  const said = `${status}${code === "" ? "" : ` ${code}`}`;
  const remedy = REMEDIES.get(code);
  return new NodeError("io", `the object store ${store} refused: ${remedy === undefined ? said : `${remedy} (${said})`}`);
}
