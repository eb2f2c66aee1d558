/** The health of each live node, as it publishes it in health/<node>. See ../fitness/fitness.ts. */
import { z } from "zod";
import { orFallback } from "#common/discard.ts";
import { Key } from "../layout/key-layout.ts";
import type { KnownKeys } from "./read-keys.ts";

/** The causes that make a node unfit for all tenants, with their text for the status and the log. */
export const CAUSES = {
  network: "the other nodes cannot reach its address",
  disk: "its metadata disk hangs or fails",
  store: "it cannot use the chunk store",
  space: "its metadata disk is full",
} as const;
export type Cause = keyof typeof CAUSES;

/** Causes are plain strings here, so that a cause of a later release still counts. */
const healthSchema = z.object({
  /** The confirmed causes. The node is fit if there is none. */
  faults: z.array(z.string()),
  /** The causes of which the node has seen a sign lately, confirmed or not. */
  symptoms: z.array(z.string()),
  /** The nodes that do not respond to this node's pings. */
  silentPeers: z.array(z.string()),
  /** The nodes whose pings this node misses although it has the CPU time for them. */
  cutOffFrom: z.array(z.string()),
  /** Whether clients still reach this node while a peer is silent. */
  hasClients: z.boolean(),
  /** During a network fault, the owners whose clients come to this node: itself, or those it redirects to. */
  wantedOwners: z.array(z.string()),
  /** Whether the node was unfit too recently for its tenants to return. */
  isOnProbation: z.boolean(),
});
export type NodeHealth = z.infer<typeof healthSchema>;

/** A node's health report, or null if it is unknown: the node is down, or is just joining. */
export function healthOf(state: Pick<KnownKeys, "text" | "modRevision">, node: string): NodeHealth | null {
  const text = state.text(Key.health(node));
  // The report of a killed process remains until its lease ends.
  if (text === null || state.text(Key.node(node)) === null || state.modRevision(Key.health(node)) < state.modRevision(Key.node(node)))
    return null;
  return orFallback(null, () => healthSchema.parse(JSON.parse(text)));
}

export type ClusterHealth = ReadonlyMap<string, NodeHealth>;

/** The nodes whose health is known. */
export function clusterHealth(state: KnownKeys): ClusterHealth {
  const known = new Map<string, NodeHealth>();
  for (const [node] of state.below(Key.health.below())) {
    const health = healthOf(state, node);
    if (health !== null) known.set(node, health);
  }
  return known;
}

/** The nodes that get no response from `node`. */
export function accusersOf(health: ClusterHealth, node: string): string[] {
  return [...health].flatMap(([name, { silentPeers }]) => (silentPeers.includes(node) ? [name] : [])).sort();
}

export function describeCauses(causes: readonly string[]): string {
  const texts: Readonly<Record<string, string>> = { ...CAUSES, corrupt: "its metadata of the tenant is corrupt" };
  return causes.map((cause) => texts[cause] ?? cause).join(", and ");
}
