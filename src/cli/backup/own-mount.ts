/** Keeps a backup out of the mounts of the site that it saves, where it would be lost together with the original. */
import { join } from "node:path";
import { issueOperator } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { usageError } from "#common/process/failure.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { BACKUP_AREAS } from "#node/chunks/nesting/rules.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { readLastStart } from "#node/datadir/last-start.ts";
import { askSite } from "#node/maintenance/control-client.ts";
import { RESPONSE_TIMEOUT_MS } from "../shared/connect/node-address.ts";
import { identify } from "../shared/connect/site-probe.ts";
import { locate } from "../shared/mounts/mounted-path.ts";
import { mountedPlace } from "../shared/mounts/mounted-place.ts";

type Verdict = "own" | "other" | "unknown";

/** The instance id that a single node's clients see, or null if no node has served the directory. */
async function instanceOf(directory: DataDirectory): Promise<string | null> {
  return ((await askSite(directory, AbortSignal.timeout(RESPONSE_TIMEOUT_MS))) ?? readLastStart(directory))?.instance ?? null;
}

/** Another site has another CA or, if it was restored from this one, another instance id. */
async function verdictAt(address: string, tls: TlsIdentity, instance: string | null): Promise<Verdict> {
  try {
    return (await identify(address, tls, AbortSignal.timeout(RESPONSE_TIMEOUT_MS))).instance === instance ? "own" : "other";
  } catch (error) {
    if (error instanceof TransportError) return error.kind === "tls" ? "other" : "unknown";
    if (error instanceof NodeError) return "unknown";
    throw error;
  }
}

/** `place` is an absolute path, and need not exist. `file` is null for a single node. @throws CommandError, PkiError */
export async function requireOutsideOwnMounts(place: string, directory: DataDirectory, file: ClusterFile | null): Promise<void> {
  // Each subdirectory of a backup can be a link or a mountpoint of its own.
  const paths = [place, ...BACKUP_AREAS.directory.map((area) => join(place, area))];
  const checked = new Set<string>();
  for (const path of paths) {
    const mountpoint = locate(path, { follow: true })?.mount.mountpoint;
    if (mountpoint === undefined || checked.has(mountpoint)) continue;
    checked.add(mountpoint);
    const { dataAddresses, tenant } = await mountedPlace(mountpoint);
    const { cluster, ca } = file ?? readCluster(directory.pki);
    const tls = { ca: ca.cert, ...(await issueOperator(ca, cluster, tenant)) };
    const instance = file?.instance ?? (await instanceOf(directory));
    const addresses = dataAddresses.map(formatAddress);
    const verdicts = await Promise.all(addresses.map((address) => verdictAt(address, tls, instance)));
    if (verdicts.includes("other") && !verdicts.includes("own")) continue;
    const cause = verdicts.includes("own")
      ? "of the site that is being backed up, so the backup would be lost with it"
      : `whose site is unknown, because ${addresses.join(", ")} does not serve it`;
    throw usageError(`${path}: leads into ${mountpoint}, a mount ${cause}; give a directory on other storage`);
  }
}
