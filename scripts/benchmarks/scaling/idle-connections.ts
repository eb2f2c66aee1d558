/** Compares a node's CPU time for a request of two busy tenants, with and without many idle connections of theirs. */
import { readFileSync } from "node:fs";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import type { ClientRole } from "#common/protocol/messages.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { TestNode } from "#test/support/harness.ts";
import { figure, markdownTable } from "../harness/report.ts";
import { mainThreadMicroseconds } from "./cpu-time.ts";

const TENANTS = ["one", "two"];
const IDLE_CONNECTIONS = 600;
/** Enough busy clients, each with one request in flight, that both tenants use up their time slices. */
const BUSY_CLIENTS = 32;
const REQUESTS_PER_CLIENT = 300;
const KEYS = Array.from({ length: 32 }, (_, index) => inodeKey(1 + index));
const PAIRS = 5;
const TIMEOUT_MS = 60_000;

async function connect(node: TestNode, role: ClientRole, count: number): Promise<NodeClient[]> {
  const clients: NodeClient[] = [];
  for (const tenant of TENANTS) {
    const { ca, cert, key } = JSON.parse(readFileSync(await node.credentials(tenant), "utf8"));
    const settings = { addrs: [node.addr], tls: { ca, cert, key }, role, requestTimeoutMs: TIMEOUT_MS, connectTimeoutMs: TIMEOUT_MS };
    for (let i = 0; i < count / TENANTS.length; i++) {
      const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
      const client = new NodeClient({ ...settings, sessionId, clientVersion: "benchmark" });
      await client.connect();
      clients.push(client);
    }
  }
  return clients;
}

async function microsecondsPerRequest(node: TestNode, busy: readonly NodeClient[]): Promise<number> {
  const before = mainThreadMicroseconds(node.pid);
  const ask = async (client: NodeClient): Promise<void> => {
    for (let i = 0; i < REQUESTS_PER_CLIENT; i++) await client.call("get", { ns: "default", keys: KEYS });
  };
  await Promise.all(busy.map(ask));
  return (mainThreadMicroseconds(node.pid) - before) / (busy.length * REQUESTS_PER_CLIENT);
}

export async function benchIdleConnections(): Promise<string> {
  const [plain, crowded] = [await TestNode.start(), await TestNode.start()];
  const [atPlain, atCrowded] = [await connect(plain, "meta", BUSY_CLIENTS), await connect(crowded, "meta", BUSY_CLIENTS)];
  const idle = await connect(crowded, "data", IDLE_CONNECTIONS);
  const rows: string[][] = [];
  for (let pair = 0; pair < PAIRS; pair++) {
    const [without, beside] = [await microsecondsPerRequest(plain, atPlain), await microsecondsPerRequest(crowded, atCrowded)];
    rows.push([figure(without), figure(beside), (beside / without).toFixed(2)]);
  }
  for (const client of [...atPlain, ...atCrowded, ...idle]) client.abandon();
  return markdownTable(["CPU microseconds for a request", `with ${IDLE_CONNECTIONS} idle connections`, "ratio"], rows, 0);
}
