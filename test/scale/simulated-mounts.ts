/**
 * Holds the connections of many mounts: for each a session at the owner, and a connection to every chunk server.
 * Arguments: the nodes' addresses, a credentials file, the number of mounts.
 * At the start and for each line of input, every connection sends a request, and it prints the number of mounts that got all responses.
 */
import { readFileSync } from "node:fs";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Mounts that connect or ask concurrently. */
const AT_ONCE = 4;
const TIMEOUT_MS = 300_000;

const [addr, file, count] = process.argv.slice(2);
const { ca, cert, key } = JSON.parse(readFileSync(file, "utf8"));

async function connect(addrs: string[], role: "meta" | "chunks", sessionId: Uint8Array): Promise<NodeClient> {
  const timeouts = { requestTimeoutMs: TIMEOUT_MS, connectTimeoutMs: TIMEOUT_MS };
  const client = new NodeClient({ addrs, tls: { ca, cert, key }, sessionId, role, clientVersion: "simulated", ...timeouts });
  await client.connect();
  return client;
}

async function mount(): Promise<NodeClient[]> {
  const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
  const session = await connect(addr.split(","), "meta", sessionId);
  await session.call("introduce", { kind: "mount", host: "simulated", namespaces: ["default"] });
  const { servers } = (await session.call("chunkServers", {})).response;
  return [session, ...(await Promise.all(servers.map(({ address }) => connect([address], "chunks", sessionId))))];
}

const mounts: NodeClient[][] = [];

async function askAll(): Promise<number> {
  let [next, served] = [0, 0];
  const ask = async (): Promise<void> => {
    while (next < Number(count)) {
      const index = next++;
      mounts[index] ??= await mount();
      const [session, ...servers] = mounts[index];
      await Promise.all([session.call("namespaceState", { ns: "default" }), ...servers.map((server) => server.call("ping", {}))]);
      served++;
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, ask));
  return served;
}

console.log(await askAll());
for await (const _ of console) console.log(await askAll());
process.exit(0);
