/** Revocations, expiry and shredding at a node's chunk servers, also while one side is frozen. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { revocationLine, textOfLines } from "#common/pki/revocation-lines.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestNode } from "../support/harness.ts";
import { type IssuedGrant, issueGrantFile, revokeAt } from "../support/node/grants.ts";
import { auditLogOf, connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";
import { store, TWO_SERVERS } from "./traffic.ts";

/** A server relies on its node's word for a second. */
const FACTS_EXPIRED_MS = 1_050;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start({ args: TWO_SERVERS });
  await store(node, "file", Buffer.from("content"));
});
afterAll(cleanUp);

const atServer = (file: string) => connect(node.serverAddr(0), identityIn(file), { role: "chunks" });
const isServed = (client: NodeClient) =>
  client.call("ping", {}).then(
    () => true,
    () => false,
  );

async function servedGrant(...options: string[]): Promise<[IssuedGrant, NodeClient]> {
  const grant = await issueGrantFile(node, await node.credentials("t"), ...options);
  const client = await atServer(grant.file);
  expect(await isServed(client)).toBe(true);
  return [grant, client];
}

/** As the command does, without the node's help. */
function revokeInFile({ serial }: IssuedGrant): void {
  appendFileSync(join(node.dataDir, "pki/revoked"), textOfLines([revocationLine(serial, "t", Date.now() + 86_400_000)]));
}

test("[SERVER-3, GRANT-4] a revocation closes the grant's idle connections alone, and the audit log has the refusal", async () => {
  const [[grant, client], [, other]] = [await servedGrant(), await servedGrant()];
  expect((await revokeAt(node, "--serial", grant.serial)).status).toBe(0);
  await until(() => !client.connected);
  expect(String(await atServer(grant.file).catch((error) => error))).toContain("revoked");
  expect([await isServed(other), other.connections]).toEqual([true, 1]);
  const refusal = { who: { role: "grant", serial: grant.serial.toLowerCase() }, action: "session", outcome: "refused" };
  await until(() => auditLogOf(node).some((line) => Bun.deepMatch(refusal, line)));
});

test("[SERVER-3] a server whose node is frozen serves no grant that is revoked meanwhile", async () => {
  const [grant, client] = await servedGrant();
  process.kill(node.pid, "SIGSTOP");
  revokeInFile(grant);
  await Bun.sleep(FACTS_EXPIRED_MS);
  const served = isServed(client);
  await Promise.race([served, Bun.sleep(100)]);
  process.kill(node.pid, "SIGCONT");
  expect(await served).toBe(false);
});

test("[SERVER-3] a server that thaws serves no grant that was revoked meanwhile", async () => {
  const [grant, client] = await servedGrant();
  const [server = 0] = node.serverPids;
  process.kill(server, "SIGSTOP");
  const served = isServed(client);
  revokeInFile(grant);
  await Bun.sleep(FACTS_EXPIRED_MS);
  process.kill(server, "SIGCONT");
  expect(await served).toBe(false);
});

test("[SERVER-3] a shred closes the tenant's connections, and no new one is served", async () => {
  const credentials = await node.credentials("t");
  const client = await atServer(credentials);
  await runOk(KISEKI, ["tenant", "shred", "t", "--yes", "--data-addr", node.addr, "--credentials", credentials]);
  await until(() => !client.connected);
  expect(await outcomeOf(atServer(credentials))).toBe("key_revoked");
});
