/** Verifies the replicas' copies of a running cluster's metadata, and tells nodes of their corrupt copies, which they then replace. */
import { mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import { Key, parseHas } from "#node/cluster/layout/key-layout.ts";
import { commandIdentity, fetchCopy } from "#node/cluster/replication/peers.ts";
import { ranked } from "#node/cluster/state/placement.ts";
import { readKeys } from "#node/cluster/state/read-keys.ts";
import type { ShardName } from "#node/health/findings.ts";
import { problemsOfCopy } from "./check-copies.ts";

export interface ReplicaCheck {
  readonly file: ClusterFile;
  /** A directory for one copy at a time, which is created and removed. */
  readonly work: string;
  /** The namespaces whose copy from the owner was corrupt. */
  readonly corruptAtOwner: readonly ShardName[];
  readonly stop: AbortSignal;
  readonly onCorruption: (line: string) => void;
}

/** Skips replicas that are down or still need their copy, which `cluster status` reports. @throws GrpcError, TransportError, NodeError */
export async function verifyReplicas({ file, work, corruptAtOwner, stop, onCorruption }: ReplicaCheck): Promise<void> {
  const etcd = etcdOf(file);
  try {
    const prefix = prefixOf(file);
    const { state } = await readKeys(etcd, prefix, [Key.base, Key.has, Key.member, Key.node, Key.ns, Key.owner, Key.shredded]);
    const tell = (node: string, { tenant, namespace }: ShardName) =>
      etcd.txn([], [{ put: prefix + Key.corrupt(node, tenant, namespace), value: "" }]);
    const members = [...state.below(Key.member.below())].map(([node]) => node);
    const path = join(work, "shard.db");
    for (const [of, mark] of state.below(Key.ns.below())) {
      const [tenant = "", namespace = ""] = of.split("/");
      if (state.text(Key.shredded(tenant)) !== null) continue;
      for (const node of ranked(tenant, members).slice(0, file.replicas)) {
        stop.throwIfAborted();
        const address = state.text(Key.node(node));
        const isComplete = parseHas(state.text(Key.has.below(node) + of), mark) >= Number(state.text(Key.base.below() + of) ?? 0);
        if (address === null || !isComplete || node === state.text(Key.owner(tenant))) continue;
        rmSync(work, { recursive: true, force: true });
        mkdirSync(work, { mode: 0o700 });
        const problems = await fetchCopy(address, await commandIdentity(file), tenant, namespace, path).then(
          () => Array.fromAsync(problemsOfCopy(path, () => undefined)),
          (error: unknown) => {
            // "not_found": the namespace was deleted meanwhile, or is too new for this replica.
            if (!(error instanceof NodeError) || (error.code !== "damaged" && error.code !== "not_found")) throw error;
            return error.code === "damaged" ? [`database: ${error.message}`] : [];
          },
        );
        for (const line of problems) onCorruption(`tenant ${tenant}: namespace ${namespace}: replica ${node}: ${line}`);
        if (problems.length > 0) await tell(node, { tenant, namespace });
      }
    }
    // Last, so that an owner does not hand its tenant to a replica that is corrupt as well.
    for (const shard of corruptAtOwner) {
      const owner = state.text(Key.owner(shard.tenant));
      if (owner !== null) await tell(owner, shard);
    }
  } finally {
    etcd.close();
    rmSync(work, { recursive: true, force: true });
  }
}
