/** Finds mistakes in the set-up of etcd that leave each of its members healthy. */
import { isAtLeast } from "#common/process/system/kernel-features.ts";
import { type ClusterFile, etcdOf } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { GrpcError, NOT_FOUND } from "../etcd/grpc.ts";
import { INSECURE_SUFFIX } from "../etcd/messages.ts";

export type EtcdStatuses = Awaited<ReturnType<EtcdClient["statuses"]>>;

/** The lease of a probe must not expire before its revocation, which takes at most one call's timeout. */
const PROBE_LEASE_SECONDS = 60;
/**
 * The first release of each maintained series whose changelog has all fixes for stale reads, lost watch events, revoked leases and
 * unsynced data. The last of them syncs a defragmentation. 3.4 has ended without it.
 */
const FIXED_RELEASES = ["3.5.37", "3.6.18", "3.7.5"];
/** A member of these releases that is killed under load can lose committed transactions, which the other members keep. */
const CORRUPTING_RELEASES = /^3\.5\.[0-2](?!\d)/;

/**
 * Whether `second` lacks a lease that `first` has granted. A revocation passes through Raft, so the result holds during an election too.
 * Ids would prove nothing: separate etcds with default settings have equal cluster and member ids, like one member under two names.
 */
async function areSeparate(file: ClusterFile, first: string, second: string): Promise<boolean> {
  const clientOf = (endpoint: string) => etcdOf({ ...file, etcd: { ...file.etcd, endpoints: [endpoint] } });
  using granter = clientOf(first);
  using revoker = clientOf(second);
  const startMs = performance.now();
  try {
    await revoker.revokeLease((await granter.grantLease(PROBE_LEASE_SECONDS)).id);
    return false;
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
    // A member that is down or has no quorum proves nothing, and neither does a lease that has expired while this process was stopped.
    return error.status === NOT_FOUND && performance.now() - startMs < PROBE_LEASE_SECONDS * 1_000;
  }
}

/** The problem if two endpoints are proven to belong to separate etcds, or null. @throws the TLS library's errors for an invalid certificate or key */
export async function separateEtcdsProblem(file: ClusterFile): Promise<string | null> {
  const { endpoints } = file.etcd;
  const pairs = endpoints.flatMap((first, i) => endpoints.slice(i + 1).map((second) => [first, second] as const));
  const results = await Promise.all(pairs.map(([first, second]) => areSeparate(file, first, second)));
  const separate = new Set(pairs.filter((_, i) => results[i]).flat());
  if (separate.size === 0) return null;
  return `${[...separate].join(", ")} belong to separate etcds, not to one: join them, so that etcdctl member list shows all members at each (see docs/operate/FIRST-CLUSTER.md)`;
}

/** The problems for which a new cluster is refused. A running one only reports them. `optOut` tells how to accept an open etcd. */
export function unsafeEtcdProblems(statuses: EtcdStatuses, optOut = `append ${INSECURE_SUFFIX} to its URL in the cluster file`): string[] {
  return statuses.flatMap(({ endpoint, status, isOpen }) => [
    ...(CORRUPTING_RELEASES.test(status?.version ?? "")
      ? [`etcd ${status?.version} at ${endpoint} can corrupt data: upgrade it to at least ${FIXED_RELEASES[0]}`]
      : []),
    ...(isOpen
      ? [`etcd at ${endpoint} admits clients without authentication: start it with --client-cert-auth and --trusted-ca-file, or ${optOut}`]
      : []),
  ]);
}

/** A notice of the members' versions that have known bugs, or null. A member that does not tell its version has null. */
export function oldEtcdNotice(versions: readonly (string | null)[]): string | null {
  const isOld = (version: string): boolean => {
    const fixed = FIXED_RELEASES.findLast((release) => isAtLeast(version, release.replace(/\.\d+$/, "")));
    return fixed === undefined || !isAtLeast(version, fixed);
  };
  const old = new Set(versions.filter((version) => version !== null).filter(isOld));
  if (old.size === 0) return null;
  return `etcd ${[...old].join(", ")} has known bugs, such as stale reads or unsynced data: upgrade it to at least ${FIXED_RELEASES.join(" or ")}`;
}
