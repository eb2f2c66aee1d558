/** A client for a bucket, from the operator's options and AWS's environment variables. */
import { ENDPOINT_PATTERN } from "#common/config/chunks-place.ts";
import { isRemoteHttp } from "#common/config/loopback.ts";
import type { StoredAccess } from "../place-file.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";

/** Any AWS region redirects to the right one, and most other stores expect this one. */
const REGION_DEFAULT = "us-east-1";

/** @throws Error, one line */
export function openBucket(bucket: string, access: StoredAccess): S3Client {
  const endpoint = access.endpoint ?? endpointFromEnvironment();
  if (access.insecure !== true && isRemoteHttp(endpoint ?? ""))
    throw new Error(`${endpoint}: not encrypted; give an https:// address with --s3-endpoint, or --insecure-store`);
  const region = access.region || REGION_DEFAULT;
  return new S3Client({ bucket, endpoint, region }, new S3Credentials(access.credentials ?? null, process.env, region));
}

function endpointFromEnvironment(): string | null {
  if (process.env.AWS_IGNORE_CONFIGURED_ENDPOINT_URLS?.toLowerCase() === "true") return null;
  for (const name of ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]) {
    const value = process.env[name];
    if (!value) continue;
    // The value is not quoted: it may hold a password.
    if (!ENDPOINT_PATTERN.test(value)) throw new Error(`${name}: expected http(s)://HOST[:PORT]; correct it, or give --s3-endpoint`);
    return value;
  }
  return null;
}
