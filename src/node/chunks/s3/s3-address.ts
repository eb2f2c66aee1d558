/**
 * The URL of a bucket, and the redirects that a request follows.
 *
 * URLs have path style, except for Amazon buckets without a dot in their name. A redirect never leads from HTTPS to HTTP.
 */
import { partition } from "@aws-sdk/core/client";
import { isRemoteHttp } from "#common/config/loopback.ts";

export interface S3Bucket {
  readonly bucket: string;
  /** The endpoint, such as https://s3.example:9000, or null for Amazon's. */
  readonly endpoint: string | null;
  readonly region: string;
}

/** Amazon's wildcard certificate covers one DNS label, so a name with a dot cannot be part of the host. */
const DNS_LABEL = /^[a-z0-9][a-z0-9-]*[a-z0-9]$/;
const REDIRECT_STATUSES = new Set([301, 302, 307, 308]);

/** The bucket's URL, which ends with a slash. */
export function bucketUrl({ bucket, endpoint, region }: S3Bucket): string {
  if (endpoint !== null) return `${endpoint.replace(/\/+$/, "")}/${bucket}/`;
  const host = `s3.${region}.${partition(region).dnsSuffix}`;
  return DNS_LABEL.test(bucket) ? `https://${bucket}.${host}/` : `https://${host}/${bucket}/`;
}

/**
 * A redirect's target. It is null without a redirect, and for one that would send the request unencrypted where the operator has not
 * allowed it.
 */
export function redirectTarget(from: URL, status: number, headers: Headers): URL | null {
  const location = headers.get("location");
  const target = location !== null && REDIRECT_STATUSES.has(status) ? URL.parse(location, from.href) : null;
  if (target === null || target.protocol === "https:") return target;
  const isAsSafe = from.protocol === "http:" && (isRemoteHttp(from.origin) || !isRemoteHttp(target.origin));
  return target.protocol === "http:" && isAsSafe ? target : null;
}
