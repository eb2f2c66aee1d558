/** A cluster node's dashboard tables, in addition to those of ../../monitoring/node-page.ts. */
import type { PageColumn, PageTable } from "#common/dashboard/page-data.ts";
import type { ClusterView } from "./monitor.ts";
import { etcdState, nodeState, serversState, storeState } from "./report.ts";

/** At most this many tenants are listed; kiseki cluster status has them all. */
const OWNERS_MAX = 100;

const texts = (...names: string[]): PageColumn[] => names.map((name) => ({ name, unit: "text" }));

/** Nodes, owners and etcd's members. */
export function clusterTables({ node, report: { nodes, tenants, etcd }, hasLease }: ClusterView): PageTable[] {
  const stale = hasLease ? "" : " (as last heard from etcd)";
  const ownerlessFirst = tenants.toSorted((a, b) => Number(b.owner === null) - Number(a.owner === null));
  return [
    {
      title: `Nodes${stale}`,
      empty: "No node has joined yet.",
      columns: [...texts("node", "address", "state", "chunk store", "chunk servers"), { name: "tenants served", unit: "count" }],
      rows: nodes.map((one) => [
        one.name === node ? `${node} (this one)` : one.name,
        one.address,
        nodeState(one),
        storeState(one),
        serversState(one),
        tenants.filter(({ owner }) => owner === one.name).length,
      ]),
    },
    {
      title: `Owners${tenants.length > OWNERS_MAX ? `: ${OWNERS_MAX} of ${tenants.length} tenants` : ""}${stale}`,
      empty: "No tenant has connected yet.",
      columns: texts("tenant", "owner", "epoch", "replicas"),
      rows: ownerlessFirst
        .slice(0, OWNERS_MAX)
        .map(({ name, owner, epoch, replicas }) => [
          name,
          owner ?? "none",
          owner === null ? null : String(epoch),
          replicas.map((one) => (one.lost > 0 || one.lacksKeys ? `${one.node} (incomplete)` : one.node)).join(", "),
        ]),
    },
    {
      title: "etcd",
      empty: "No etcd member has responded yet.",
      columns: [...texts("member", "state", "version"), { name: "size", unit: "bytes" }],
      rows: etcd.map((member) => [member.endpoint, etcdState(member), member.version, member.bytes]),
    },
  ];
}
