/**
 * Holds the connections of many mounts: for each a session at the owner, and a connection to every chunk server.
 * Arguments: the nodes' addresses, a credentials file, the number of mounts.
 * At the start and for each line of input, every connection sends a request, and it prints the number of mounts that got all responses.
 * The line "sessions" leaves out the chunk servers.
 */
import { readFileSync } from "node:fs";
import { CONNECT_TIMEOUT_MS } from "#client/assembly/connect.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Mounts that connect or ask concurrently. */
const AT_ONCE = 4;
const TIMEOUT_MS = 300_000;

const [addr, file, count] = process.argv.slice(2);
const { ca, cert, key } = JSON.parse(readFileSync(file, "utf8"));

function declare(session: NodeClient): Promise<unknown> {
  return Promise.all([
    session.call("introduce", { kind: "mount", host: "simulated", namespaces: ["default"] }),
    session.call("fileDeclare", { files: [] }),
    session.call("lockDeclare", { files: [] }),
    session.call("rangeClaim", { kind: "declare", files: [] }),
    session.call("credit", { bytes: 0, needed: 0 }),
  ]);
}

async function connect(addrs: string[], role: "meta" | "chunks", sessionId: Uint8Array): Promise<NodeClient> {
  const timeouts = { requestTimeoutMs: TIMEOUT_MS, connectTimeoutMs: CONNECT_TIMEOUT_MS };
  const onState = (state: string): void => {
    // A mount, too, connects to a lost chunk server only when it has a chunk for it.
    if (role === "chunks" && state === "disconnected") client.abandon();
    if (role === "meta" && state === "connected") declare(client).catch(() => undefined);
  };
  const client = new NodeClient({ addrs, tls: { ca, cert, key }, sessionId, role, clientVersion: "simulated", onState, ...timeouts });
  await client.connect(TIMEOUT_MS);
  return client;
}

async function mount(): Promise<NodeClient[]> {
  const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
  const session = await connect(addr.split(","), "meta", sessionId);
  const { servers } = (await session.call("chunkServers", {})).response;
  return [session, ...(await Promise.all(servers.map(({ address }) => connect([address], "chunks", sessionId))))];
}

const mounts: NodeClient[][] = [];

async function askAll(asksServers = true): Promise<number> {
  let [next, served] = [0, 0];
  const ask = async (): Promise<void> => {
    while (next < Number(count)) {
      const index = next++;
      mounts[index] ??= await mount();
      const [session, ...servers] = mounts[index];
      await Promise.all([
        session.call("namespaceState", { ns: "default" }),
        ...(asksServers ? servers : []).map((server) => server.call("ping", {})),
      ]);
      served++;
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, ask));
  return served;
}

console.log(await askAll());
for await (const line of console) console.log(await askAll(line !== "sessions"));
process.exit(0);
