/** A single node and two chunk servers in one process. A test that must stop in the middle of a write plays a third server itself. */
import { afterEach, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, renameSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import { DiskShare, PIECE_BYTES, TenantDisk } from "#node/disk/disk-share.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { startHere } from "../child-servers/testing/start-here.ts";
import type { Admission, ChunkAuthority } from "./chunk-authority.ts";

const BODY = Buffer.alloc(4 * MIB, 1);
const sessionId = randomSessionId();
let node: TestNode;
let tenant: Tenant;
let owner: NodeClient;
let servers: NodeClient[];
let played: ChunkAuthority;

beforeEach(async () => {
  node = await TestNode.start({ chunkServers: { ports: [0, 0], isRequired: true, start: startHere } });
  owner = await node.client("acme", { sessionId });
  const connect = ({ address }: { address: string }) => node.client("acme", { addrs: [`127.0.0.1${address}`], role: "chunks", sessionId });
  servers = await Promise.all(node.node.storage.member.nodes.chunkServers.map(connect));
  tenant = await node.node.tenant("acme");
  played = node.node.serving.authority.open();
});
afterEach(async () => {
  mock.restore();
  played.close();
  await node.stop();
});

const newId = (): Buffer => randomBytes(32);
const pathOf = (id: Buffer): string => join(node.dataDir, "tenants/acme/chunks", id.toHex().slice(0, 2), id.toHex());
const put = async (client: NodeClient, id: Buffer, body = BODY) => (await client.call("chunkPut", { id }, { body: [body] })).response;
const present = async (id: Buffer, receipt: Uint8Array) =>
  (await owner.call("chunkReceipts", { receipts: [{ id, receipt }] })).response.areStored[0];
const roundTrip = () => owner.call("chunkServers", {});

async function takeTurn(id = newId(), name = "acme"): Promise<Required<Admission>> {
  const [admission] = await played.admit({ tenant: name, grant: null }, [{ session: sessionId, id, bytes: BODY.length }]);
  return admission as Required<Admission>;
}

test("[SERVER-7] of concurrent uploads of other bytes under one id, to the node and its servers, exactly one is stored", async () => {
  const id = newId();
  const clients = [...servers, owner, ...servers];
  const outcomes = await Promise.allSettled(clients.map((client, index) => put(client, id, Buffer.alloc(1_000, index))));
  const winners = outcomes.flatMap(({ status }, index) => (status === "fulfilled" ? [index] : []));
  expect(winners).toEqual([(await tenant.chunks.get(id, 0, 1)).bytes[0]]);
});

test("[SERVER-7] a deletion waits for a server's write, and the receipt of a deleted chunk is refused", async () => {
  const id = newId();
  await put(servers[0], id);
  const { ticket } = await takeTurn(id);
  const keep = mock(() => false);
  const deleting = tenant.chunks.delete(id, keep);
  await roundTrip();
  expect(keep).not.toHaveBeenCalled();
  const [receipt] = await played.finish([{ ticket, outcome: "existed" }]);
  expect(await deleting).toBe(true);
  expect(await present(id, receipt)).toBe(false);
  const again = await put(servers[0], id);
  expect([again.existed, await present(id, again.receipt), await tenant.chunks.verify(id)]).toEqual([false, true, null]);
});

test("[SERVER-7] a chunk whose receipt is never presented stays while its session lives, and then goes without a sweep", async () => {
  const id = newId();
  await put(servers[0], id);
  await node.node.maintenance.collector.sweepAll(tenant, { graceMs: 0, dryRun: false, force: true });
  expect(existsSync(pathOf(id))).toBe(true);
  await owner.close();
  await until(async () => await node.node.maintenance.collector.collect(0).then(() => !existsSync(pathOf(id))));
});

test("[SERVER-7] a dead server leaves no temporary file or reserved space, and the node rewrites a chunk that it had not synced", async () => {
  const id = newId();
  const [partial, renamed] = [await takeTurn(), await takeTurn(id)];
  expect(tenant.chunks.promised.bytes).toBe(2 * BODY.length);
  for (const { turn } of [partial, renamed]) writeFileSync(turn.temporaryPath, Buffer.concat([BODY, trailerOf(BODY)]));
  renameSync(renamed.turn.temporaryPath, pathOf(id));
  const { ino } = statSync(pathOf(id));
  const retry = codeOf(put(servers[0], id));
  played.close();
  expect(await retry).toBe("over_quota");
  await put(owner, id);
  expect(statSync(pathOf(id)).ino).not.toBe(ino);
  await until(() => !existsSync(partial.turn.temporaryPath));
  expect(tenant.chunks.promised.bytes).toBe(0);
});

test("[SERVER-7] a lone tenant has four large writes in flight over all servers, and beside another tenant one", async () => {
  const isAlone = spyOn(DiskShare.prototype, "isAlone").mockReturnValue(true);
  await node.client("other");
  const begun: Required<Admission>[] = [];
  for (let count = 0; count < 8; count++) void takeTurn().then((admission) => begun.push(admission));
  await roundTrip();
  expect(begun.map(({ turn }) => turn.isCrowded)).toEqual([false, false, false, false]);
  isAlone.mockReturnValue(false);
  expect((await takeTurn(newId(), "other")).turn.isCrowded).toBe(true);
  await played.finish(begun.splice(0).map(({ ticket }) => ({ ticket, outcome: "existed" })));
  await roundTrip();
  expect(begun.map(({ turn }) => turn.isCrowded)).toEqual([true]);
});

test("[SERVER-7] a server writes in pieces while its node sees another tenant on the disk", async () => {
  const used = spyOn(DiskShare.prototype, "used");
  await played.finish([{ ticket: (await takeTurn()).ticket, outcome: "existed" }]);
  const [ofNode] = used.mock.contexts;
  const pieces = spyOn(TenantDisk.prototype, "piece");
  await put(servers[0], newId());
  // The node counts the whole turn as one more.
  expect(pieces).toHaveBeenCalledTimes(1 + 1);
  pieces.mockClear();
  ofNode.isAlone = () => false;
  await put(servers[0], newId());
  expect(pieces).toHaveBeenCalledTimes(BODY.length / PIECE_BYTES + 1);
});

test("a burst of more uploads than slots completes", async () => {
  const uploads = await Promise.all(Array.from({ length: 60 }, () => put(servers[0], newId(), Buffer.alloc(100))));
  expect(uploads.filter(({ existed }) => !existed)).toHaveLength(60);
});
