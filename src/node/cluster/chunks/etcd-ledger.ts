/**
 * The ledger (../../chunks/fence/deletion-fence.ts) of a cluster: deleting/TENANT/CHUNK and renamed/TENANT/CHUNK in etcd. It is written
 * through the owner's log, so a former owner can add no mark that its successor misses.
 */
import { pollUntil } from "#common/async/poll.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { FenceLedger, FenceLedgers } from "#node/chunks/fence/deletion-fence.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { Change } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { Ownership } from "../membership/ownership.ts";
import type { TenantLog } from "../replication/tenant-log.ts";
import type { ClusterState } from "../state/cluster-state.ts";

/** Poll interval until this node's watch has seen its own write. */
const HEAR_POLL_MS = 2;

interface EtcdLedgerParts {
  readonly etcd: Pick<EtcdClient, "list">;
  readonly prefix: string;
  readonly state: Pick<ClusterState, "text">;
  readonly tenant: string;
  /** The log of this term of ownership, or null if the term has ended already. */
  readonly log: Pick<TenantLog, "requireSpace" | "pushAll" | "barrier" | "ended" | "revision"> | null;
}

interface EtcdLedgersParts extends Pick<EtcdLedgerParts, "etcd" | "prefix"> {
  readonly state: ClusterState;
  readonly ownership: Pick<Ownership, "logOf" | "deleting">;
}

export function etcdLedgers({ etcd, prefix, state, ownership }: EtcdLedgersParts): FenceLedgers {
  return {
    get revision() {
      return state.revision;
    },
    renamedChunks: (tenant) => new Map([...state.below(Key.renamed.below(tenant))].map(([id, number]) => [id, Number(number)])),
    ledgerOf: (tenant) => ({
      ...etcdLedger({ etcd, prefix, state, tenant, log: ownership.logOf(tenant) }),
      keepOpenFor: (batch) => ownership.deleting(tenant, batch),
    }),
  };
}

export function etcdLedger({ etcd, prefix, state, tenant, log }: EtcdLedgerParts): FenceLedger {
  const numberOf = (id: string): number => Number(state.text(Key.renamed(tenant, id)) ?? 0);
  const ownLog = (): NonNullable<typeof log> => {
    if (log === null || log.ended) throw new NodeError("moved", "");
    return log;
  };
  const write = async (changes: readonly Change[]): Promise<number> => {
    // While etcd is full, the log would defer a removal, and its revision would be that of an earlier write.
    ownLog().requireSpace();
    ownLog().pushAll(changes);
    await ownLog().barrier();
    return ownLog().revision;
  };
  return {
    isClosed: () => log?.ended !== false,
    numberOf,
    // From etcd itself, because this node's watch may lag.
    async marks() {
      const start = prefix + Key.deleting.below(tenant);
      const { revision, values } = await etcd.list(start, { keysOnly: true });
      return { revision, ids: values.map(({ key }) => key.slice(start.length)) };
    },
    mark: (ids) => write(ids.map((id) => ({ put: Key.deleting(tenant, id), value: "" }))),
    unmark: (ids) => write(ids.map((id) => ({ remove: Key.deleting(tenant, id) }))),
    async rename(id, number) {
      await write([{ put: Key.renamed(tenant, id), value: String(number) }, { remove: Key.deleting(tenant, id) }]);
      await pollUntil(() => log?.ended !== false || numberOf(id) >= number, { everyMs: HEAR_POLL_MS });
      return ownLog().revision;
    },
  };
}
