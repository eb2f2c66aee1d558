/** Four cluster nodes in one process: the owner, a replica and two others serve a modified client's grant, under quotas. */

import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { issueGrant } from "#common/pki/certificates.ts";
import { MIB } from "#common/protocol/limits.ts";
import { markedChunkId } from "#common/protocol/model/chunk-ids.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { PeerConnection } from "#node/cluster/replication/peer-connection.ts";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-any-server-"));
const SMALL = new Uint8Array(1_000).fill(1);
const LARGE = new Uint8Array(2 * MIB).fill(2);
const peerRequests = spyOn(PeerConnection.prototype, "handle");
const nodes: TestNode[] = [];
let etcd: Bun.Subprocess;
let file: ClusterFile;
let count = 0;

beforeAll(async () => {
  const { url, process } = await startEtcd(join(directory, "etcd"));
  etcd = process;
  file = await testClusterFile(url, directory, 2);
  for (const node of ["a", "b", "c", "d"]) nodes.push(await TestNode.start({ cluster: { file, node, address: null } }));
  await until(() => nodes.every(({ node }) => node.storage.member.nodes.addresses.length === nodes.length), "all nodes to know each other");
});
afterAll(async () => {
  for (const node of nodes) await node.stop();
  etcd.kill("SIGKILL");
  await etcd.exited;
  rmSync(directory, { recursive: true });
});

const newId = (ns = "out") => markedChunkId(randomBytes(32), ns);
const put = (client: NodeClient, id: Uint8Array, body = SMALL) => client.call("chunkPut", { id }, { body: [body] });
const get = (client: NodeClient, id: Uint8Array) => codeOf(client.call("chunkGet", { id, offset: 0, length: 100 }));
const refer = (client: NodeClient, ns: string, ...chunks: Uint8Array[]) =>
  client.call("commit", { ns, delta: makeDelta(++count, { puts: [{ key: regionKey(count, 0), link: 0, chunks, value: SMALL }] }) });
const credit = async (client: NodeClient, bytes: number) => (await client.call("credit", { bytes, needed: bytes })).response.granted;
const present = async (client: NodeClient, id: Uint8Array, receipt: Uint8Array) =>
  (await client.call("chunkReceipts", { receipts: [{ id, receipt }] })).response.areStored[0];
const requests = (op: string): number => peerRequests.mock.calls.filter(([name]) => name === op).length;

/** A new tenant with the namespaces "out" and "secret", and a grant that writes the first. */
async function project(limits: { tenant?: number; out?: number } = {}) {
  const [first] = nodes as [TestNode];
  const name = `t${++count}`;
  const addrs = nodes.map(({ address }) => address);
  const own = await first.client(name, { addrs });
  for (const ns of ["out", "secret"]) await own.call("namespaceCreate", { name: ns });
  const { members } = (await own.call("discover", {})).response;
  const withRole = (role: string) => nodes.filter((node) => members.some((one) => one.address === node.address && one.role === role));
  const [[owner], [replica], others] = ["owner", "replica", "other"].map(withRole) as [[TestNode], [TestNode], [TestNode, TestNode]];
  await setLimits.apply(owner.node.maintenance.settings, { tenant: name, bytes: limits.tenant });
  await setLimits.apply(owner.node.maintenance.settings, { tenant: name, ns: "out", bytes: limits.out });
  const id = (await own.call("namespaceState", { ns: "out" })).response.state.id.toHex();
  const hasLimits = ({ node }: TestNode): boolean => Bun.deepEquals(node.storage.limits.of(name), owner.node.storage.limits.of(name));
  await until(
    () => nodes.every((node) => hasLimits(node) && node.node.storage.member.tenants.isLive(name, "out", id)),
    "all nodes to know the tenant",
  );
  await until(
    () => ["default", "out", "secret"].every((ns) => replica.node.storage.member.tenants.follows(name, ns)),
    "the replica to follow",
  );
  const namespaces = [{ ns: "out", id, isWritable: true, snapshot: null }];
  const tls = { ca: file.ca.cert, ...(await issueGrant(file.ca, { cluster: "test", tenant: name, label: "", namespaces }, 3_600_000)) };
  const sessionId = randomSessionId();
  const at = (node: TestNode, options = {}) => first.client(name, { addrs: [node.address], role: "chunks", tls, sessionId, ...options });
  const holder = await first.client(name, { addrs, tls, sessionId });
  return { name, own, owner, replica, others, at, holder, sessionId, tenant: await owner.node.tenant(name) };
}

/** Uploads until every server has said "over_quota" in one round, and presents no receipt. Returns the bytes stored. */
async function uploadUntilRefused(servers: readonly NodeClient[]): Promise<number> {
  for (let bytes = 0; bytes < 500 * MIB;) {
    const outcomes = await Promise.all([...servers, ...servers].map((server) => codeOf(put(server, newId(), LARGE))));
    if (outcomes.every((outcome) => outcome === "over_quota")) return bytes;
    bytes += outcomes.filter((outcome) => outcome === "done").length * LARGE.length;
  }
  return Number.POSITIVE_INFINITY;
}

test("[GRANT-1] every node serves the chunks of a grant's namespace and no others, and asks once for each batch", async () => {
  const { name, own, others, replica, at } = await project();
  const [ids, secret, uncommitted] = [Array.from({ length: 50 }, () => newId()), newId("secret"), newId()];
  for (const id of [...ids, secret, uncommitted]) await put(own, id);
  await refer(own, "secret", secret);
  await refer(own, "out", ...ids);
  for (const node of nodes) {
    const server = await at(node);
    expect(await Promise.all([ids[0] as Uint8Array, secret, uncommitted].map((id) => get(server, id)))).toEqual([
      "done",
      "not_found",
      "not_found",
    ]);
  }
  const server = await at(others[0]);
  const readAll = async () => new Set(await Promise.all(ids.map((id) => get(server, id))));
  const before = requests("chunkLookup");
  expect(await readAll()).toEqual(new Set(["done"]));
  const asked = requests("chunkLookup") - before;
  expect(asked).toBeWithin(1, ids.length / 2);
  expect([await readAll(), requests("chunkLookup") - before]).toEqual([new Set(["done"]), asked]);

  // The chunks stay in the store, and a new namespace of the same name refers to them.
  await own.call("namespaceDelete", { name: "out", force: true });
  await own.call("namespaceCreate", { name: "out" });
  await refer(own, "out", ...ids);
  const { id } = (await own.call("namespaceState", { ns: "out" })).response.state;
  await until(() => nodes.every(({ node }) => node.storage.member.tenants.isLive(name, "out", id.toHex())), "all nodes to know");
  for (const node of [replica, ...others]) {
    const again = await at(node);
    expect([await get(again, ids[0] as Uint8Array), await codeOf(put(again, newId()))]).toEqual(["not_found", "not_found"]);
  }
});

test("[GRANT-1] a replica that is behind asks the owner, and a node that gets no response serves nothing", async () => {
  const { own, owner, replica, others, at } = await project();
  const [known, unknown] = [newId(), newId()];
  for (const id of [known, unknown]) await put(own, id);
  using _behind = spyOn(replica.node.storage.member.tenants, "follows").mockReturnValue(false);
  await refer(own, "out", known, unknown);
  for (const node of [replica, others[0]]) expect(await get(await at(node), known)).toBe("done");
  using _silent = spyOn(owner.node.storage.member.routing, "serves").mockReturnValue(false);
  for (const node of [replica, others[0]]) {
    const server = await at(node);
    expect([await get(server, unknown), await codeOf(put(server, newId()))]).toEqual(["not_found", "not_found"]);
  }
});

test("[GRANT-6] a node that is no replica does not fill in a chunk that the store has lost", async () => {
  const { name, own, others, replica, at } = await project();
  const ids = [newId(), randomBytes(32)];
  for (const id of ids) await put(own, id);
  await refer(own, "out", ...ids);
  const { snapshot } = (await own.call("snapshotCreate", { ns: "out", name: "v1", token: 1 })).response;
  const atReplica = await at(replica);
  await until(
    async () => (await codeOf(atReplica.call("get", { ns: `out@${snapshot.id}`, keys: [regionKey(1, 0)] }))) === "done",
    "the replica",
  );
  const server = await at(others[0]);
  for (const id of ids) {
    rmSync(join(directory, "chunks", name, id.toHex().slice(0, 2), id.toHex()));
    expect(await codeOf(put(server, id))).toBe("not_authorized");
  }
  expect(await codeOf(put(server, randomBytes(32)))).toBe("done");
});

test("[GRANT-5] uploads whose receipts are never presented stay within the grant's bound, together with its credit", async () => {
  const limit = 96 * MIB;
  const { at, holder } = await project({ out: limit });
  // Each names another session that does not exist.
  const stored = await uploadUntilRefused(await Promise.all(nodes.map((node) => at(node, { sessionId: randomSessionId() }))));
  expect(stored).toBeWithin(16 * MIB, limit);
  const granted = await credit(holder, 1_024 * MIB);
  expect(Math.round((stored + granted) / MIB)).toBe((limit + limit / 16) / MIB + 64);
});

test("[GRANT-5] a node's allowance is recalled for a reservation that needs it, and cannot be used afterwards", async () => {
  const limit = 1_024 * MIB;
  const { at, holder, others, tenant } = await project({ out: limit });
  const server = await at(others[0], { sessionId: randomSessionId() });
  await put(server, newId(), LARGE);
  expect(tenant.space.allowances.bytes).toBeGreaterThan(100 * MIB);
  const whole = limit + limit / 16 + 64 * MIB;
  expect(Math.round((await credit(holder, whole)) / MIB)).toBe((whole - LARGE.length) / MIB);
  expect([tenant.space.allowances.bytes, await codeOf(put(server, newId()))]).toEqual([0, "over_quota"]);
});

test("[CLUSTER-5] a tenant's limit holds for unpresented uploads; allowances are neither shown as used nor a cause of refusal", async () => {
  const limit = 128 * MIB;
  const { name, own, at, others } = await project({ tenant: limit });
  const tls = await (nodes[0] as TestNode).identity(name);
  const freeMib = async () => Math.round((await own.call("statfs", { ns: "out" })).response.freeBytes / MIB);
  await put(await at(others[0], { tls }), newId());
  expect(await freeMib()).toBe(128);
  expect(await credit(own, limit - MIB)).toBe(limit - MIB);
  await credit(own, 0);
  const servers = await Promise.all(nodes.map((node) => at(node, { tls })));
  await until(async () => (await codeOf(put(servers[0] as NodeClient, newId()))) === "done", "the next allowance");
  const stored = await uploadUntilRefused(servers);
  expect(stored).toBeWithin(16 * MIB, limit);
  expect(Math.round((stored + (await credit(own, limit))) / MIB)).toBe(128);
});

test.each(["the client", "the node"])("[GRANT-5] an upload is held and charged once, if %s presents its receipt first", async (first) => {
  const { at, holder, others, tenant, sessionId } = await project({ tenant: 1_024 * MIB, out: 1_024 * MIB });
  const id = newId();
  await credit(holder, 10 * MIB);
  const { receipt } = (await put(await at(others[0]), id, LARGE)).response;
  const steps = [async () => expect(await present(holder, id, receipt)).toBeTrue(), () => tenant.space.allowances.recall()];
  for (const step of first === "the client" ? steps : steps.toReversed()) await step();
  const mib = [tenant.holds.chargedBytes(sessionId), (await tenant.usage()).bytes, tenant.space.credits.of(sessionId)];
  expect(mib.map((bytes) => Math.round(bytes / MIB))).toEqual([2, 2, 8]);
  await refer(holder, "out", id);
  expect([tenant.holds.isHeld(id), tenant.holds.chargedBytes(sessionId), Math.round((await tenant.usage()).bytes / MIB)]).toEqual([
    false,
    0,
    2,
  ]);
});

test("[GRANT-1] an upload that names the session of other credentials uses none of its credit", async () => {
  const { name, at, others, tenant } = await project({ out: 1_024 * MIB });
  const [sessionId, id] = [randomSessionId(), newId()];
  const victim = await (nodes[0] as TestNode).client(name, { addrs: nodes.map(({ address }) => address), sessionId });
  await credit(victim, 10 * MIB);
  await put(await at(others[0], { sessionId }), id, LARGE);
  await tenant.space.allowances.recall();
  expect([tenant.space.credits.of(sessionId), tenant.holds.chargedBytes(sessionId), tenant.holds.isHeld(id)]).toEqual([10 * MIB, 0, true]);
});

test("a thousand uploads under a quota cost the owner one request for each node", async () => {
  const { at, replica, others } = await project({ out: 1_024 * 1_024 * MIB });
  const servers = await Promise.all([replica, ...others].map((node) => at(node)));
  const [before, startMs] = [requests("allowanceRenew"), performance.now()];
  await Promise.all(Array.from({ length: 1_000 }, (_, i) => put(servers[i % servers.length] as NodeClient, newId())));
  const renewals = peerRequests.mock.calls.filter(([op]) => op === "allowanceRenew").slice(before);
  const wanting = renewals.filter(([, request]) => "wantsMore" in request && request.wantsMore);
  // An allowance is renewed after 20 s.
  expect(wanting.length).toBeLessThanOrEqual(servers.length * Math.ceil((performance.now() - startMs) / 20_000));
});

test("[GRANT-5] the allowance of a node that has stopped comes back", async () => {
  const limit = 1_024 * MIB;
  const { at, holder, others } = await project({ out: limit });
  await put(await at(others[0]), newId());
  nodes.splice(nodes.indexOf(others[0]), 1);
  await others[0].stop();
  expect(await credit(holder, limit + limit / 16)).toBe(limit + limit / 16);
});
