/** A node and its chunk servers in one process, for the cases that the command line cannot ask for. */
import { afterEach, expect, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeCertificate, issueNode } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { freePortRange } from "#test/support/free-port.ts";
import type { StartedServer } from "./supervised-server.ts";
import { startHere } from "./testing/start-here.ts";

let node: TestNode;
afterEach(() => node.stop());

test("[SERVER-4] a default server whose port is taken uses another", async () => {
  const first = await freePortRange(2);
  using _taken = Bun.listen({ hostname: "127.0.0.1", port: first, socket: { data() {} } });
  node = await TestNode.start({ chunkServers: { ports: [first, first + 1], isRequired: false, start: startHere } });
  const client = await node.client("acme");
  await until(() => node.node.storage.member.nodes.chunkServers.length === 2);
  const [moved, unmoved] = (await client.call("chunkServers", {})).response.servers;
  expect(unmoved).toEqual({ address: `:${first + 1}`, takesUploads: true });
  expect(moved?.address).not.toBe(`:${first}`);
  expect((await node.client("acme", { addrs: [`127.0.0.1${moved?.address}`], role: "chunks" })).connected).toBe(true);
});

test("[SERVER-4] a node serves although its default servers cannot start, and tells its clients when one has", async () => {
  let canStart = false;
  const start = (): StartedServer => {
    if (!canStart) throw new Error("no more processes");
    return startHere();
  };
  node = await TestNode.start({ chunkServers: { ports: [0], isRequired: false, start } });
  let announcements = 0;
  const client = await node.client("acme", { onMembers: () => announcements++ });
  const problems = async () =>
    (await client.call("nodeStatus", { all: false })).response.problems.filter((text) => text.includes("server"));
  expect((await client.call("chunkServers", {})).response.servers).toEqual([]);
  expect(await problems()).toEqual(["chunk server 0 is down"]);
  [announcements, canStart] = [0, true];
  await until(() => announcements > 0);
  expect((await client.call("chunkServers", {})).response.servers).toHaveLength(1);
  expect(await problems()).toEqual([]);
});

test("[CRED-5] a server follows the renewal of its node's certificate", async () => {
  node = await TestNode.start({ renewalCheckMs: 50, chunkServers: { ports: [0], isRequired: true, start: startHere } });
  const pki = join(node.dataDir, "pki");
  const tls = await node.identity("acme");
  const port = Number(node.node.storage.member.nodes.chunkServers[0]?.address.slice(1));
  const presented = async (): Promise<string | undefined> => {
    const connection = await tcpTls.connect({ host: "127.0.0.1", port, tls, timeoutMs: 10_000 }).catch(() => null);
    connection?.destroy("done");
    return connection?.peer.serial.toLowerCase();
  };
  const before = await presented();
  const { ca, cluster } = readCluster(pki);
  const expiring = await issueNode(ca, cluster, "n", ["127.0.0.1"], 10);
  writeFileSync(join(pki, "node.key"), expiring.key);
  writeFileSync(join(pki, "node.crt"), expiring.cert);
  await until(async () => (await presented()) === describeCertificate(readFileSync(join(pki, "node.crt"), "utf8")).serial.toLowerCase());
  expect(await presented()).not.toBe(before);
});
