/** What each node has of a tenant on its disk, according to the nodes' reports in etcd. */
import { Key, parseHas } from "../layout/key-layout.ts";
import type { KnownKeys } from "./read-keys.ts";

type State = Pick<KnownKeys, "text">;

/** The delta up to which the namespace's log is truncated. */
export function baseOf(state: State, tenant: string, namespace: string): number {
  return Number(state.text(Key.base(tenant, namespace)) ?? 0);
}

/** The newest delta on the node's disk. */
export function storedSeq(state: State, node: string, tenant: string, namespace: string): number {
  return parseHas(state.text(Key.has(node, tenant, namespace)), state.text(Key.ns(tenant, namespace)) ?? "");
}

/** Whether the node's copy and the log together have every delta. */
export function hasNamespace(state: State, node: string, tenant: string, namespace: string): boolean {
  return storedSeq(state, node, tenant, namespace) >= baseOf(state, tenant, namespace);
}

export function isCorruptAt(state: State, node: string, tenant: string, namespace: string): boolean {
  return state.text(Key.corrupt(node, tenant, namespace)) !== null;
}

/** Whether a node has a tenant's keys. A shredded tenant needs none. */
function hasKeys(state: State, node: string, tenant: string): boolean {
  if (state.text(Key.shredded(tenant)) !== null) return true;
  return Number(state.text(Key.hasKeys(node, tenant)) ?? 0) >= Number(state.text(Key.keys(tenant)) ?? 0);
}

/** Whether the node runs, is not drained, and has all that the tenant's owner needs. */
export function canOwn(state: State, node: string, tenant: string, namespaces: readonly string[]): boolean {
  if (state.text(Key.node(node)) === null || state.text(Key.drain(node)) !== null) return false;
  return hasKeys(state, node, tenant) && namespaces.every((namespace) => hasNamespace(state, node, tenant, namespace));
}

/** Whether the node can own the tenant, and none of its copies is known to be corrupt. */
export function canOwnIntact(state: State, node: string, tenant: string, namespaces: readonly string[]): boolean {
  return canOwn(state, node, tenant, namespaces) && !namespaces.some((namespace) => isCorruptAt(state, node, tenant, namespace));
}

/** The tenants with data keys or a namespace on this node that no other running node can replace. A stopped node's disk may be gone. */
export function tenantsDependingOn(state: KnownKeys, node: string): string[] {
  const others = [...state.below(Key.node.below())].map(([name]) => name).filter((name) => name !== node);
  const isNeeded = (tenant: string, namespace?: string): boolean => {
    if (state.text(Key.shredded(tenant)) !== null) return false;
    if (namespace === undefined) return !others.some((other) => hasKeys(state, other, tenant));
    if (storedSeq(state, node, tenant, namespace) === 0 || baseOf(state, tenant, namespace) === 0) return false;
    const isIntact = (name: string): boolean =>
      hasNamespace(state, name, tenant, namespace) && !isCorruptAt(state, name, tenant, namespace);
    return !others.some((other) => (isIntact(node) ? isIntact(other) : hasNamespace(state, other, tenant, namespace)));
  };
  const held = [...state.below(Key.has.below(node))].map(([path]) => path.split("/"));
  return [...new Set(held.flatMap(([tenant = "", namespace]) => (isNeeded(tenant, namespace) ? [tenant] : [])))];
}
