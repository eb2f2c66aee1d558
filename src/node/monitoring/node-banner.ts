/** The banner of a node's dashboard. Quotas and backups are only here: they need attention, but `kiseki status` must not fail for them. */
import { lineAbout, nameList } from "#common/dashboard/name-list.ts";
import type { PageBanner } from "#common/dashboard/page-data.ts";
import { BACKUP_OVERDUE_MS, isExhausted, NEARLY_FULL, REFUSAL_SHOWN_MINUTES } from "#common/dashboard/thresholds.ts";
import type { ClusterView } from "#node/cluster/status/monitor.ts";
import type { SpaceAccount } from "#node/space/space-account.ts";
import type { NamespaceNumbers } from "./namespace-numbers.ts";
import { problemsOf, type TenantNumbers, type ViewedNode } from "./node-view.ts";

type Quota = Pick<NamespaceNumbers, "bytes" | "inodes" | "limitBytes" | "limitInodes"> & { readonly name: string };

function stateOf({ bytes, inodes, limitBytes, limitInodes }: Quota): "full" | "nearlyFull" | "fine" {
  // An unknown usage and a missing limit give NaN, which exceeds nothing.
  const [ofBytes, ofInodes] = [(bytes ?? Number.NaN) / (limitBytes ?? Number.NaN), (inodes ?? Number.NaN) / (limitInodes ?? Number.NaN)];
  if (limitInodes === 0 || ofInodes >= 1 || (bytes !== null && limitBytes !== null && isExhausted(limitBytes, limitBytes - bytes)))
    return "full";
  return ofBytes > NEARLY_FULL || ofInodes > NEARLY_FULL ? "nearlyFull" : "fine";
}

/** Space that is promised to other mounts, or a full disk, refuses writes below the limit too. */
function recentlyRefusing({ tenants }: ViewedNode): string[] {
  const isRecent = ({ refusedAtMs }: SpaceAccount): boolean => performance.now() - refusedAtMs < REFUSAL_SHOWN_MINUTES * 60_000;
  return [...tenants.values()].flatMap((tenant) => {
    const { name, space, quotas } = tenant;
    const refusing = tenant.namespaces().filter((one) => quotas.isLimited(one) && isRecent(quotas.account(one)));
    return [...(isRecent(space) ? [`tenant ${name}`] : []), ...refusing.map((one) => `${name}/${tenant.currentName(one.name)}`)];
  });
}

function otherOwners({ node, report }: ClusterView): string[] {
  const byOwner = Map.groupBy(report.tenants, ({ owner }) => owner);
  return report.nodes.flatMap(({ name, address }) => {
    const owned = name === node ? undefined : byOwner.get(name);
    if (owned === undefined) return [];
    return `Node ${name} (${address}) is the owner of ${nameList(owned.map((tenant) => tenant.name))}: only its dashboard shows those quotas.`;
  });
}

export function nodeBanner(
  node: ViewedNode,
  cluster: ClusterView | null,
  tenants: readonly TenantNumbers[],
  namespaces: readonly NamespaceNumbers[],
): PageBanner {
  const quotas: Quota[] = [
    ...tenants.map((one) => ({ ...one, name: `tenant ${one.tenant}`, bytes: null, inodes: null, ...one.usage })),
    ...namespaces.map((one) => ({ ...one, name: `${one.tenant}/${one.namespace}` })),
  ];
  const byState = Object.groupBy(quotas, stateOf);
  const [full = [], nearlyFull = []] = [byState.full, byState.nearlyFull].map((some) => some?.map(({ name }) => name));
  const refusing = recentlyRefusing(node).filter((name) => !full.includes(name));
  const backupMs = node.lastBackupMs(cluster);
  const backupAgeMs = backupMs === null ? null : Date.now() - backupMs;
  return {
    problems: [...lineAbout("writes are refused, because the quota is full", full), ...problemsOf(node, cluster)],
    warnings: [
      ...lineAbout(`writes were refused for lack of space in the last ${REFUSAL_SHOWN_MINUTES} minutes`, refusing),
      ...lineAbout("the quota is nearly full", nearlyFull),
      ...(backupAgeMs === null ? ["there is no full backup"] : backupAgeMs > BACKUP_OVERDUE_MS ? ["the full backup is overdue"] : []),
    ],
    notes: cluster === null ? [] : otherOwners(cluster),
    backupAgeMs,
  };
}
