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

/** Cuts the other nodes off from `node` and from all clients. They still reach each other and etcd. */
export const loseOtherUplinks: PartialFault = ({ world, cluster, node, ms }) => {
  for (const { name } of cluster.nodes.filter((other) => other !== node)) {
    for (const peer of [node.name, OPERATOR_HOST, ...world.mounts.map((mount) => mount.name)]) {
      world.network.block([name, peer], ms);
      world.network.block([peer, name], ms);
    }
  }
};
