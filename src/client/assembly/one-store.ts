/** Refuses to start unless all addresses serve the same store. A failover to different data would otherwise go unnoticed. */
import { TransportError } from "#common/protocol/errors.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import { NodeClient, type NodeClientOptions } from "#common/transport/rpc-client/node-client.ts";

/** A node that does not respond in time is checked when it is first used. */
const LOOK_TIMEOUT_MS = 2_000;

/**
 * Asks every address for its store instance.
 * @param first the hello response of the connected node
 * @throws TransportError "refused" if an instance differs
 */
export async function requireOneStore(link: Omit<NodeClientOptions, "role">, first: ResponseOf<"hello">): Promise<void> {
  if (link.addrs.length < 2) return;
  const instances = await Promise.all(link.addrs.map((addr) => instanceAt(link, addr)));
  const ours = first.store.instance.toHex();
  const here = link.addrs.find((_, i) => instances[i] === ours);
  const other = link.addrs.find((_, i) => instances[i] !== null && instances[i] !== ours);
  if (other === undefined) return;
  throw new TransportError(
    "refused",
    `${other} has other data than ${here ?? "the connected node"}: give addresses of one storage node, or of one cluster's nodes, in --data-addr`,
  );
}

/** The store instance in hexadecimal. null: the node is unreachable or refuses us. */
async function instanceAt(link: Omit<NodeClientOptions, "role">, addr: string): Promise<string | null> {
  await using client = new NodeClient({ ...link, addrs: [addr], role: "data", connectTimeoutMs: LOOK_TIMEOUT_MS });
  try {
    return (await client.connect()).store.instance.toHex();
  } catch {
    return null;
  }
}
