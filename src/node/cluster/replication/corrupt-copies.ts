/**
 * Tracks which nodes' copies of a namespace are corrupt, in corrupt/<node>/<tenant>/<namespace>. Any node or `serve --verify` puts such a
 * key, and only the named node removes it. A corrupt copy follows the log as far as it can, because it may be the best that is left. But it
 * serves no snapshots (replica-reads.ts), is replaced from an intact owner (copies.ts), and leaves the tenant to an intact replica
 * (fitness.ts).
 *
 * A corrupt owner hands its tenant over at once, and repeats a failed handover once a minute. A replica with a corrupt copy becomes the
 * owner only if no intact one does within 5 s. Copies are not merged.
 */
import type { Findings } from "#node/health/findings.ts";
import type { Change, KeyEvent } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { canOwnIntact } from "../state/holdings.ts";
import type { ShardLogs } from "./shard-logs.ts";

export interface CorruptCopiesOptions {
  readonly node: string;
  readonly state: ClusterState;
  readonly logs: ShardLogs;
  /** The truth about this node's copies, which its keys follow. */
  readonly findings: Findings;
  readonly replicasOf: (tenant: string) => string[];
}

export class CorruptCopies {
  readonly #options: CorruptCopiesOptions;
  /** This node's keys in etcd. */
  readonly #published = new Set<string>();

  constructor(options: CorruptCopiesOptions) {
    this.#options = options;
  }

  /** A key below corrupt/ has changed. */
  changed({ key, deleted }: KeyEvent): void {
    const [, node, tenant = "", namespace = ""] = key.split("/");
    if (node !== this.#options.node) return;
    if (deleted) this.#published.delete(key);
    else {
      this.#published.add(key);
      this.#options.findings.addShard(tenant, namespace, null);
    }
  }

  /** The changes that make this node's keys match its findings. */
  reports(): Change[] {
    const { node, findings } = this.#options;
    const wanted = new Set(findings.shards.map(({ tenant, namespace }) => Key.corrupt(node, tenant, namespace)));
    return [
      ...[...wanted.difference(this.#published)].map((key) => ({ put: key, value: "" })),
      ...[...this.#published.difference(wanted)].map((key) => ({ remove: key })),
    ];
  }

  /** Whether a node other than this one and `except` can become the owner, and has no copy that is known to be corrupt. */
  hasIntactReplica(tenant: string, except: string): boolean {
    const { node: self, state, logs, replicasOf } = this.#options;
    const namespaces = logs.namespaces(tenant);
    return replicasOf(tenant).some((node) => node !== self && node !== except && canOwnIntact(state, node, tenant, namespaces));
  }
}
