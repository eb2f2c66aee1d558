/** The chunk servers of each live node, in servers/<node>. A node without any serves chunks in its own process. */
import { z } from "zod";
import { orFallback } from "#common/discard.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "./cluster-state.ts";
import { healthOf } from "./node-health.ts";

/** Fields of later releases are ignored. */
const serversSchema = z.array(z.object({ address: z.string(), isUp: z.boolean() }));
export type PublishedServer = z.infer<typeof serversSchema>[number];

export function serversOf(state: Pick<ClusterState, "text" | "modRevision">, node: string): PublishedServer[] {
  const key = Key.servers(node);
  // A node writes both keys when it joins. A list that is older than the node's key is left from its former lease.
  if (state.text(Key.node(node)) === null || state.modRevision(key) < state.modRevision(Key.node(node))) return [];
  return orFallback([], () => serversSchema.parse(JSON.parse(state.text(key) ?? "")));
}

/** The addresses over which mounts spread their chunks. Unfit nodes are left out while another remains. */
export function chunkServerAddresses(state: Pick<ClusterState, "text" | "modRevision" | "below">): string[] {
  const live = [...state.below(Key.node.below())];
  // Chunks need no space on the metadata disk.
  const usable = live.filter(([node]) => (healthOf(state, node)?.faults ?? []).every((fault) => fault === "space"));
  const addresses = (usable.length > 0 ? usable : live).flatMap(([node, own]) => {
    const servers = serversOf(state, node);
    return servers.length === 0 ? [own] : servers.map(({ address }) => address);
  });
  return [...new Set(addresses)];
}
