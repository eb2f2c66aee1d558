/** Builds the revocations of a tenant's certificates and grants. */
import { PkiError, tenantRecord } from "./cluster.ts";
import type { GrantRecords } from "./grant-records.ts";
import { type Revocations, revocationLine } from "./revocation-lines.ts";

/** The serial numbers of the tenant's own certificates and issuers. @throws PkiError */
export function serialsOfTenant(directory: string, tenant: string): string[] {
  const record = tenantRecord(directory, tenant);
  return [record.serial, ...(record.earlier ?? []).map(({ serial }) => serial)];
}

/** @throws PkiError for a serial number that is not the tenant's, unless `force`; the system's errors */
export function revocationsOf(records: GrantRecords, tenant: string, serials: readonly string[], force: boolean): Revocations {
  const own = serialsOfTenant(records.pki, tenant);
  const lines = new Map<string, string>();
  for (const serial of serials) {
    const grant = records.get(tenant, serial);
    if (grant === null && !own.includes(serial) && !force) {
      const known = `its serials: ${own.join(", ")}, and those of kiseki tenant grants`;
      throw new PkiError(`serial ${serial} was not issued to tenant ${tenant} (${known}); --force revokes it anyway`);
    }
    lines.set(serial, revocationLine(serial, tenant, grant?.expiresMs));
  }
  return lines;
}
