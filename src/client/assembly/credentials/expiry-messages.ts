/** The states of expiry.ts, as the log and `kiseki status` describe them. */
import type { CredentialsState } from "#client/control/stats.ts";

export function describeExpiry(state: Exclude<CredentialsState, "valid">, isGrant: boolean, expires: string): string {
  const subject = isGrant ? "the grant" : "the tenant's certificate";
  const remedy = isGrant
    ? "put a new grant into the credentials file, or check the credentials command"
    : "renew the credentials file with kiseki tenant renew";
  const what = {
    expiring: `${subject} expires at ${expires}`,
    flushing: `${subject} expires at ${expires}, so the mount is flushing`,
    closing: `${subject} expires at ${expires}, so changes are refused`,
    expired: `${subject} has expired, so changes are refused`,
    refused: `the storage node refuses ${subject}`,
  }[state];
  return `${what}; ${remedy}`;
}
