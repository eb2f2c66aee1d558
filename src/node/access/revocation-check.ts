/** Decides whether a client's certificate is revoked: by its serial number, or by its tenant's cutoff (common/pki/cutoff.ts). */

import { orFallback } from "#common/discard.ts";
import type { GrantRecords } from "#common/pki/grant-records.ts";
import type { RevokedList } from "#common/pki/revoked.ts";
import type { Peer } from "#common/transport/transport.ts";

const TENANT_URI = /^spiffe:\/\/[^/]+\/(?:tenant|issuer|grant)\/([^/]+)$/;
const OPERATOR_URI = /^spiffe:\/\/[^/]+\/operator$/;
const REVOKED = "the certificate was revoked";
const CUT_OFF = `${REVOKED} by kiseki tenant revoke --all, or is from a pki directory with other revocations than the node's`;

export class RevocationCheck {
  readonly #revoked: Pick<RevokedList, "has" | "cutoffs">;
  readonly #records: Pick<GrantRecords, "get">;

  constructor(revoked: Pick<RevokedList, "has" | "cutoffs">, records: Pick<GrantRecords, "get">) {
    this.#revoked = revoked;
    this.#records = records;
  }

  /** Why the peer is refused, or null. */
  refusalOf({ serial, sanUris }: Peer): string | null {
    if (this.#revoked.has(serial)) return REVOKED;
    const tenant = TENANT_URI.exec(sanUris[0] ?? "")?.[1];
    // The CA's holder issues a certificate for each command, so only a new CA can lock it out.
    if (tenant === undefined || sanUris.some((uri) => OPERATOR_URI.test(uri))) return null;
    return this.isCutOff(tenant, serial) ? CUT_OFF : null;
  }

  /**
   * A cutoff spares recorded grants, because those of its time are revoked one by one. An older copy of the pki directory, or an earlier
   * release, can thus still issue grants.
   */
  isCutOff(tenant: string, serial: string): boolean {
    if (!this.#revoked.cutoffs.covers(tenant, serial)) return false;
    // An unreadable record proves nothing.
    return orFallback(true, () => this.#records.get(tenant, serial.toLowerCase()) === null);
  }
}
