/** A session for a few administrative requests. */
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { VERSION } from "#common/version.ts";

const CONNECT_TIMEOUT_MS = 10_000;
const REQUEST_TIMEOUT_MS = 30_000;

/** Connects, runs `work`, and closes. @throws TransportError, and the errors of `work` */
export async function withClient<T>(
  addrs: string[],
  tls: TlsIdentity,
  work: (client: NodeClient) => Promise<T>,
  connect = (client: NodeClient): Promise<unknown> => client.connect(),
  role: "meta" | "data" = "meta",
): Promise<T> {
  await using client = new NodeClient({
    addrs,
    tls,
    sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
    role,
    clientVersion: VERSION,
    requestTimeoutMs: REQUEST_TIMEOUT_MS,
    connectTimeoutMs: CONNECT_TIMEOUT_MS,
  });
  await connect(client);
  return await work(client);
}
