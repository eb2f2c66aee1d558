/** Asks a node for the tenant's mounts, before a change that would cut them off. */
import { LEASE_MS } from "#common/protocol/limits.ts";
import type { ClientInfo } from "#common/protocol/messages.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { counted } from "../output/quantities.ts";

const POLL_MS = 200;

/** Includes silent mounts, because one that is cut off from the network keeps its unflushed writes. @throws TransportError, NodeError */
export async function mountsAt(node: NodeClient): Promise<ClientInfo[]> {
  for (;;) {
    const { clients } = (await node.call("clientList", { all: false })).response;
    // After a restart or a failover, the node learns a session's kind only when its client returns.
    const isComplete = !clients.some(({ address, sinceMs }) => address === "" && sinceMs < 2 * LEASE_MS);
    if (isComplete) return clients.filter(({ kind }) => kind === "mount");
    await Bun.sleep(POLL_MS);
  }
}

export function describeMounts(mounts: readonly ClientInfo[]): string {
  return `${counted(mounts.length, "mount")} (see: kiseki clients)`;
}
