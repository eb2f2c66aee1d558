/** Repeats the shred of a tenant that is already shredded. A node refuses that tenant's hello, so the request is sent without one. */

import { withTimeout } from "#common/async/timeout.ts";
import { requireAddress } from "#common/protocol/address.ts";
import { decodeError, encodeRequestFrame } from "#common/protocol/codec/codec.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { FrameDecoder } from "#common/protocol/frame.ts";
import { worstFailure } from "#common/transport/rpc-client/node-link.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";

/** A node closes a connection without hello after 10 s. This limit is for a node that hangs. */
const TIMEOUT_MS = 15_000;
const REQUEST_ID = 1;

/** @throws TransportError, NodeError */
async function repeatAt(addr: string, tls: TlsIdentity): Promise<void> {
  const connection = await tcpTls.connect({ ...requireAddress(addr), tls, timeoutMs: TIMEOUT_MS });
  const { promise, resolve } = Promise.withResolvers<Error | "done">();
  const unconfirmed = new TransportError("timeout", `${addr} has not confirmed the shred; check its chunk store, and shred again`);
  const decoder = new FrameDecoder({
    side: "client",
    onFrame: ({ response, requestId, error, header }) => {
      if (response && requestId === REQUEST_ID) resolve(error ? decodeError(header) : "done");
    },
  });
  const onData = (bytes: Uint8Array): void => {
    try {
      decoder.push(bytes);
    } catch (error) {
      resolve(new TransportError("unreachable", `${addr}: invalid response`, { cause: error }));
    }
  };
  connection.deliverTo({ onData, onClose: () => resolve(unconfirmed) });
  connection.send(encodeRequestFrame("keyShred", REQUEST_ID, {}));
  const outcome = (await withTimeout(promise, TIMEOUT_MS)) ?? unconfirmed;
  connection.destroy("no longer needed");
  if (outcome !== "done") throw outcome;
}

/** Returns true once a node has finished the shred, and false if only nodes up to 0.10.0 respond, which cannot. @throws as repeatAt */
export async function repeatShred(addrs: readonly string[], tls: TlsIdentity): Promise<boolean> {
  const failures: Error[] = [];
  let hasOlderNode = false;
  for (const addr of addrs) {
    try {
      await repeatAt(addr, tls);
      return true;
    } catch (error) {
      if (error instanceof NodeError && error.code === "key_revoked") hasOlderNode = true;
      else if (error instanceof NodeError || error instanceof TransportError) failures.push(error);
      else throw error;
    }
  }
  if (hasOlderNode && failures.every((error) => error instanceof TransportError && error.kind === "unreachable")) return false;
  throw worstFailure(failures);
}
