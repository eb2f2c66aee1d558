/** Fetches a tenant's wrapped data keys from its storage node. */
import { KeyRing, type WrappedKey } from "#client/crypto/key-ring.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** The tenant's first client creates the first data key. @throws TransportError, NodeError */
export async function fetchKeys(node: Pick<NodeClient, "call">, kek: Uint8Array): Promise<WrappedKey[]> {
  const { keys } = (await node.call("keyList", {})).response;
  if (keys.length > 0) return keys;
  const { epoch, wrapped } = KeyRing.newDataKey(kek, 1);
  // If another client has won the race, its key is used.
  await node.call("keyPut", { epoch, wrapped }).catch((error) => {
    if (!(error instanceof NodeError && error.code === "exists")) throw error;
  });
  return (await node.call("keyList", {})).response.keys;
}
