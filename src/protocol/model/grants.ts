/** The records of issued grants, and the requests that administer them. Changes require the CA's holder. */

/** Keeps a grant's certificate within one TLS record of 16 KiB. */
export const GRANTED_NAMESPACES_MAX = 64;
/** Records in one response, at most 20 KiB each. */
export const GRANTS_LISTED_MAX = 64;
/** Records in one page. A node ends a page of large records earlier. */
export const GRANTS_PAGE_MAX = 4_096;
export const REVOKED_AT_ONCE_MAX = 4_096;
/** Lower-case hexadecimal. Serial numbers have 20 bytes at most (RFC 5280, section 4.1.2.2). */
export const SERIAL_PATTERN = /^[0-9a-f]{2,40}$/;

/** It serves listings only: a node takes the scope from the certificate. */
export interface GrantRecord {
  serial: string;
  label: string;
  createdMs: number;
  expiresMs: number;
  /** With their current names. `snapshot` is empty for a live namespace. */
  namespaces: { name: string; isWritable: boolean; snapshot: string }[];
}

export interface ListedGrant extends GrantRecord {
  isRevoked: boolean;
}

export interface GrantMessages {
  grantRecord: { request: { grant: GrantRecord }; response: Record<string, never> };
  /** The tenant's unexpired grants whose serial numbers sort after `after`. */
  grantList: { request: { after: string }; response: { grants: ListedGrant[]; more: boolean } };
  /** The same in larger pages, with expired grants that are still recorded. A `label` that is not empty selects the grants with it. */
  grantPage: { request: { after: string; label: string }; response: { grants: ListedGrant[]; more: boolean } };
  /**
   * Responds when the revocation is durable, and in a cluster when etcd has it. Without `force`, a serial number that is neither the
   * tenant's nor a recorded grant's fails with "not_found". `all` adds the tenant's own certificates, of which the sender may know only some.
   */
  certificateRevoke: { request: { serials: string[]; force: boolean; all: boolean }; response: Record<string, never> };
}
