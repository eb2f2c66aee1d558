/** The changes of homes that even out their number on each node. Only `kiseki cluster move --spread` carries them out. */
import { Key } from "../layout/key-layout.ts";
import { hasCorruptCopy, homeOf, obstacleAt } from "./homes.ts";
import type { KnownKeys } from "./read-keys.ts";

/** With a gap of one tenant, a move would only swap the two nodes' roles. */
const GAP_MIN = 2;

export interface HomeChange {
  readonly tenant: string;
  readonly from: string;
  readonly to: string;
}

type ReplicasOf = (tenant: string) => readonly string[];

/** Each step narrows a gap, so the steps end. A node that can take no tenant now neither gains nor loses a home. */
function* steps(state: KnownKeys, replicasOf: ReplicasOf): Generator<HomeChange> {
  const nodes = [...state.below(Key.node.below())].map(([node]) => node).filter((node) => obstacleAt(state, node) === null);
  const homes = new Map(nodes.sort().map((node) => [node, new Set<string>()]));
  for (const tenant of [...state.below(Key.tenant.below())].map(([name]) => name).sort())
    homes.get(homeOf(state, tenant, replicasOf(tenant)) ?? "")?.add(tenant);
  const countOf = (node: string): number => homes.get(node)?.size ?? 0;
  const next = (): HomeChange | null => {
    const emptiestFirst = nodes.toSorted((a, b) => countOf(a) - countOf(b));
    for (const from of emptiestFirst.toReversed()) {
      for (const to of emptiestFirst.filter((node) => countOf(from) - countOf(node) >= GAP_MIN)) {
        const fits = (tenant: string): boolean => replicasOf(tenant).includes(to) && !hasCorruptCopy(state, to, tenant);
        const tenant = homes.get(from)?.values().find(fits);
        if (tenant !== undefined) return { tenant, from, to };
      }
    }
    return null;
  };
  for (let step = next(); step !== null; step = next()) {
    homes.get(step.from)?.delete(step.tenant);
    homes.get(step.to)?.add(step.tenant);
    yield step;
  }
}

export function areHomesUneven(state: KnownKeys, replicasOf: ReplicasOf): boolean {
  return steps(state, replicasOf).next().done !== true;
}

/** Each tenant moves at most once. */
export function planSpread(state: KnownKeys, replicasOf: ReplicasOf): HomeChange[] {
  const plan = new Map<string, HomeChange>();
  for (const step of steps(state, replicasOf)) plan.set(step.tenant, { ...step, from: plan.get(step.tenant)?.from ?? step.from });
  return [...plan.values()].filter(({ from, to }) => from !== to);
}
