/** A renewal changes only the certificate, so a mount has no keys for the access that a wider grant adds. */
import type { ClientJob } from "#client/assembly/client-job.ts";
import { ALL_NAMESPACES } from "#common/config/mount-config.ts";
import { scopeOfCertificate } from "#common/pki/grant-scope.ts";

/** Describes what the grant `cert` adds to the one that a mount has started with, and the remedy. undefined: nothing, or no mount. */
export function describeUnusedAccess({ config, credentials }: Pick<ClientJob, "config" | "credentials">, cert: string): string | undefined {
  if (!("mountpoint" in config)) return undefined;
  const added = (scopeOfCertificate(cert)?.namespaces ?? []).flatMap(({ ns, isWritable }) => {
    const known = credentials.grant?.namespaces.find((entry) => entry.ns === ns);
    if (known === undefined) return `namespace ${ns}`;
    return isWritable && !known.isWritable ? `write access to namespace ${known.name}` : [];
  });
  if (added.length === 0) return undefined;
  // A live upgrade keeps both of these options.
  const isFixed = config.namespaces !== ALL_NAMESPACES || ("readOnly" in config && config.readOnly === true);
  const remedy = isFixed ? "unmount, and mount again with --namespace all" : `run: kiseki mount --replace ${config.mountpoint}`;
  return `the renewed grant adds ${added.join(", ")}; to use that, ${remedy}`;
}
