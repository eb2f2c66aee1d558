/**
 * The numbers of each namespace, for the metrics and the dashboard. They come from memory: no shard is opened, or kept open, for them.
 * In a cluster, only a tenant's owner has them.
 *
 * After a start or failover, the first scrape reads the sums of each namespace from its database. Later scrapes read only memory.
 *
 * A shared chunk, and a mount of all namespaces, count for each namespace. Sessions include those of its snapshots. Grants count until they
 * expire or are revoked; with 300,000 of them, the count lags by a minute.
 */
import type { Session } from "#node/coherence/sessions/session.ts";
import { sumsOf } from "#node/space/namespace-quotas.ts";
import { OTHERS, type ViewedNode } from "./node-view.ts";

/** This share of a listing's places goes to the namespaces with the fullest quotas, and the rest to the largest. */
const FULLEST_PART = 0.8;

/** A namespace's figures. In each, null means unknown, or no limit. */
export interface NamespaceNumbers {
  readonly tenant: string;
  /** The current name. */
  readonly namespace: string;
  /** The namespace's bytes, as its quota counts them. */
  readonly bytes: number | null;
  readonly inodes: number | null;
  readonly limitBytes: number | null;
  readonly limitInodes: number | null;
  /** The used share of the limit that is closer; 1 or more: it is reached. */
  readonly fill: number | null;
  readonly snapshots: number | null;
  readonly sessions: number | null;
  readonly grants: number | null;
  /** The load since the node's start. The bytes are file content. */
  readonly requests: number;
  readonly receivedBytes: number;
  readonly sentBytes: number;
  readonly threadSeconds: number;
}

export interface NamespaceListing {
  /** The namespaces: the fullest first, then the largest. If any are omitted, the last entry has their sums. */
  readonly listed: readonly NamespaceNumbers[];
  readonly omitted: number;
}

type Viewed = Pick<ViewedNode, "tenants" | "sessions" | "limits" | "grants" | "loadOf">;
/** `ns` is the original name. */
type Stored = Omit<NamespaceNumbers, "namespace" | "sessions" | "grants"> & { readonly ns: string };

/** At most `max` namespaces of all tenants together have an entry of their own. */
export function listNamespaces(node: Viewed, max: number): NamespaceListing {
  const largest = storedOf(node).sort((a, b) => (b.bytes ?? 0) - (a.bytes ?? 0));
  const byFill = (a: Stored, b: Stored): number => (b.fill ?? -1) - (a.fill ?? -1);
  const fullest = largest.filter(({ fill }) => fill !== null).sort(byFill);
  const chosen = new Set(fullest.slice(0, max * FULLEST_PART));
  for (const one of largest) if (chosen.size < max) chosen.add(one);
  const sessions = new SessionCounts(node.sessions.all);
  const listed = [...chosen].sort(byFill).map(({ ns, ...stored }): NamespaceNumbers => {
    const { tenant } = stored;
    const namespace = node.tenants.get(tenant)?.currentName(ns) ?? ns;
    return { ...stored, namespace, sessions: sessions.of(tenant, ns), grants: node.grants.of(tenant, ns, namespace) };
  });
  const others = largest.filter((one) => !chosen.has(one));
  return { listed: others.length === 0 ? listed : [...listed, together(others)], omitted: others.length };
}

function storedOf({ tenants, limits, loadOf }: Viewed): Stored[] {
  return [...tenants.values()].flatMap((tenant) => {
    const ofTenant = limits(tenant.name);
    return tenant.namespaces().map((namespace): Stored => {
      const { ns, bytes, inodes, limitBytes, limitInodes, snapshots } = sumsOf(namespace, ofTenant);
      const fill = Math.max(shareOf(bytes, limitBytes), shareOf(inodes, limitInodes));
      const { requests = 0, receivedBytes = 0, sentBytes = 0, threadMs = 0 } = loadOf(tenant.name, ns) ?? {};
      const load = { requests, receivedBytes, sentBytes, threadSeconds: threadMs / 1_000 };
      return { tenant: tenant.name, ns, bytes, inodes, limitBytes, limitInodes, fill: fill < 0 ? null : fill, snapshots, ...load };
    });
  });
}

/** The used share of a limit, or -1 if the usage is unknown or there is no limit. */
function shareOf(used: number | null, limit: number | null): number {
  if (used === null || limit === null) return -1;
  return limit === 0 ? 1 : used / limit;
}

/** A session or grant can have several namespaces, so their numbers do not add up. */
function together(others: readonly Stored[]): NamespaceNumbers {
  const total = (what: Exclude<keyof Stored, "tenant" | "ns">): number => others.reduce((all, one) => all + (one[what] ?? 0), 0);
  const sum = (what: "bytes" | "inodes" | "snapshots"): number | null => (others.some((one) => one[what] === null) ? null : total(what));
  const load = {
    requests: total("requests"),
    receivedBytes: total("receivedBytes"),
    sentBytes: total("sentBytes"),
    threadSeconds: total("threadSeconds"),
  };
  const none = { limitBytes: null, limitInodes: null, fill: null, sessions: null, grants: null };
  return { tenant: OTHERS, namespace: OTHERS, bytes: sum("bytes"), inodes: sum("inodes"), snapshots: sum("snapshots"), ...none, ...load };
}

/** The mounts and staging daemons that have each namespace or one of its snapshots open. */
class SessionCounts {
  /** The number of sessions by "tenant/original name", and by "tenant" for the sessions that have all namespaces. */
  readonly #counts = new Map<string, number>();

  constructor(sessions: readonly Session[]) {
    for (const { tenant, about, grant, isDormant } of sessions) {
      if (isDormant || about.kind === "command") continue;
      const granted = grant?.scope.namespaces.map(({ ns }) => ns);
      // A holder of a grant could name any namespace.
      const named = about.namespaces.length === 0 ? granted : about.namespaces.filter((ns) => granted?.includes(ns) ?? true);
      const keys = named?.map((ns) => `${tenant}/${ns}`) ?? [tenant];
      for (const key of new Set(keys)) this.#counts.set(key, (this.#counts.get(key) ?? 0) + 1);
    }
  }

  of(tenant: string, ns: string): number {
    return (this.#counts.get(tenant) ?? 0) + (this.#counts.get(`${tenant}/${ns}`) ?? 0);
  }
}
