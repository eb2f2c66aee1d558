/** Sums the rates of the clients that have the same label, job, host or namespace. */
import type { RatedClient, Rates } from "#common/protocol/model/client-loads.ts";
import type { GROUPINGS } from "./options.ts";

export type Grouping = Exclude<(typeof GROUPINGS)[number], "client">;

export interface Group {
  /** The group's name, which is empty for the clients without a label. */
  readonly name: string;
  /** The group's tenant, or null for a host, which several tenants can share. */
  readonly tenant: string | null;
  readonly clients: number;
  readonly rates: Rates;
}

export function sumOf(all: readonly { readonly rates: Rates | null }[]): Rates {
  const sum = (field: keyof Rates): number => all.reduce((total, { rates }) => total + (rates?.[field] ?? 0), 0);
  return {
    requestsPerSecond: sum("requestsPerSecond"),
    receivedBytesPerSecond: sum("receivedBytesPerSecond"),
    sentBytesPerSecond: sum("sentBytesPerSecond"),
    cpuSecondsPerSecond: sum("cpuSecondsPerSecond"),
  };
}

/**
 * A label without the machine's name. Each machine of a job has a grant of its own: contrib/slurm/grant.sh labels it USER@NODE:job-ID, and
 * the CSI controller csi:CLUSTER:VOLUME:MACHINE.
 */
export function jobOf(label: string): string {
  return label.replace(/@[^@:]+(?=:job-\d+$)/, "").replace(/^(csi:[0-9a-f]+:[0-9a-f]+):[^:]+$/, "$1");
}

function sharesOf({ client: { info, label }, rates, byNamespace }: RatedClient, by: Grouping) {
  if (by === "host") return [{ name: info.host, tenant: null, rates }];
  if (by === "label") return [{ name: label, tenant: info.tenant, rates }];
  if (by === "job") return [{ name: jobOf(label), tenant: info.tenant, rates }];
  return [...byNamespace].map(([name, part]) => ({ name, tenant: info.tenant, rates: part }));
}

/** The groups by falling `weight`. Those of equal weight keep the order of their clients. */
export function groupClients(ranked: readonly RatedClient[], by: Grouping, weight: (rates: Rates) => number): Group[] {
  const groups = new Map<string, Group>();
  for (const client of ranked) {
    for (const share of sharesOf(client, by)) {
      const key = `${share.tenant}/${share.name}`;
      const known = groups.get(key) ?? { clients: 0, rates: null };
      groups.set(key, { ...share, clients: known.clients + 1, rates: sumOf([known, share]) });
    }
  }
  return [...groups.values()].sort((a, b) => weight(b.rates) - weight(a.rates));
}
