/** Brings etcd from any earlier cluster format to the newest, before a node joins. Each step can be repeated, also by several nodes at once. */
import { pollUntil } from "#common/async/poll.ts";
import { grantsAmong } from "#common/pki/grant-records.ts";
import { parseRevocations } from "#common/pki/revocation-lines.ts";
import { REVOKED_FILE } from "#common/pki/revoked.ts";
import { grantNameOfPath } from "#common/pki/stored-grant.ts";
import { isAtLeast } from "#common/process/system/kernel-features.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import { type ClusterFile, prefixOf } from "#node/cluster/cluster-file.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { putRecords, writeAll } from "#node/cluster/grants/etcd-records.ts";
import { grantRecord, revocationRecord } from "#node/cluster/grants/shared-grants.ts";
import { MIRROR_PREFIX, readMirror } from "#node/cluster/grants/transfer-grants.ts";
import { NEWEST_CLUSTER_FORMAT, readClusterFormat, requireKnownFormat } from "#node/cluster/layout/cluster-format.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { deadLeasePolling } from "#node/cluster/membership/node-id.ts";
import { readMembers, writeFormat } from "#node/cluster/state/format-upgrade.ts";

/**
 * Replaces the list of revocations. The line is malformed, so a release that knows only the list fails to back up the cluster, instead of
 * omitting all revocations. Release 0.10.0 writes the same text.
 */
const MOVED = "the revocations are in cluster format 6: use kiseki 0.4.0 or later\n";

type Etcd = Pick<EtcdClient, "get" | "list" | "txn">;

/** @throws Error, one line, with nothing changed; GrpcError; the reason of `stop` */
export async function migrateCluster(etcd: Etcd, file: ClusterFile, stop?: AbortSignal): Promise<void> {
  const prefix = prefixOf(file);
  const key = prefix + Key.format();
  await requireKnownFormat(etcd, prefix);
  await etcd.txn([{ key, modRevision: 0 }], [{ put: key, value: String(NEWEST_CLUSTER_FORMAT) }]);
  for (;;) {
    const revision = await requireNoOldNodes(etcd, file, stop);
    const { format, modRevision } = await readClusterFormat(etcd, prefix);
    if (format >= NEWEST_CLUSTER_FORMAT || (await writeFormat(etcd, prefix, NEWEST_CLUSTER_FORMAT, { modRevision, revision }))) break;
  }
  await convertMirror(etcd, prefix);
}

/** A killed node counts as running until its lease ends, so this waits that long. @returns the revision of the members that it has read */
async function requireNoOldNodes(etcd: Etcd, file: ClusterFile, stop?: AbortSignal): Promise<number> {
  let old: string[] = [];
  const revisionWithoutOld = async (): Promise<number | null> => {
    const { members, revision } = await readMembers(etcd, prefixOf(file));
    old = members
      .filter(({ alive, version }) => alive && !isAtLeast(version, OLDEST_RELEASE))
      .map(({ name, version }) => `${name} (${version})`);
    return old.length === 0 ? revision : null;
  };
  const revision = await pollUntil(revisionWithoutOld, { ...deadLeasePolling(file.leaseSeconds), stop });
  if (revision !== null) return revision;
  stop?.throwIfAborted();
  throw new Error(
    `nodes that are too old are running: ${old.join(", ")}; upgrade them to kiseki ${OLDEST_RELEASE} first, or stop them all`,
  );
}

/** Turns the files of formats 5 and earlier into records. Release 0.10.0 may write further files meanwhile, but each with its record. */
async function convertMirror(etcd: Etcd, prefix: string): Promise<void> {
  const files = await readMirror(etcd, prefix);
  const list = Buffer.from(files.get(REVOKED_FILE) ?? []).toString();
  await putRecords(etcd, prefix + Key.revoked.below(), parseRevocations(list).lines.entries().map(revocationRecord));
  await putRecords(etcd, prefix + Key.grants.below(), grantsAmong(files).map(grantRecord));
  // The tenants' records are below the same prefix, and stay.
  const removals = [...files.keys()]
    .filter((path) => grantNameOfPath(path) !== null)
    .map((path) => ({ remove: prefix + MIRROR_PREFIX + path }));
  await writeAll(etcd, list === MOVED ? removals : [...removals, { put: prefix + MIRROR_PREFIX + REVOKED_FILE, value: MOVED }]);
}
