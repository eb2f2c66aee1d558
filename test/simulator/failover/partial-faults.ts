/** Faults that make a node useless while it still reaches etcd, and so keeps its lease. */
import type { Cluster } from "../cluster/cluster.ts";
import type { SimulatedNode } from "../cluster/simulated-node.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { S3_HOST } from "../store/simulated-s3.ts";
import { OPERATOR_HOST, type World } from "../world.ts";

/** Begins a fault that ends by itself after `ms`. */
type PartialFault = (strike: { world: World; cluster: Cluster; node: SimulatedNode; ms: number }) => void;

export const PARTIAL_FAULTS: Record<string, PartialFault> = {
  "data-network": ({ world, cluster, node, ms }) => {
    const peers = [...world.mounts, ...cluster.nodes].filter((peer) => peer !== node).map(({ name }) => name);
    for (const peer of [...peers, OPERATOR_HOST]) {
      world.network.block([node.name, peer], ms);
      world.network.block([peer, node.name], ms);
    }
  },
  "hung-disk": ({ node, ms }) => {
    node.disk.hungUntilMs = scheduler.nowMs + ms;
  },
  "no-store": ({ world, node, ms }) => world.network.block([node.name, S3_HOST], ms),
};
