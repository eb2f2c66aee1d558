/** What one namespace costs the others of its tenant, and what idle namespaces cost a request. */
import { afterAll, afterEach, beforeAll, describe, expect, jest, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { NamespaceLeases } from "#node/coherence/leases/leases.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { LazyShard, OpenShards } from "#node/metadata/lazy-shard.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { nodeMetrics } from "#node/monitoring/node-metrics.ts";
import { statusOf } from "#node/monitoring/node-view.ts";
import type { LimitsChange } from "#node/space/limits.ts";
import { READ_AT_ONCE_MAX } from "#node/space/tenant-usage.ts";
import { TestNode } from "#node/testing/node.ts";
import { NamespaceSet } from "./namespace-set.ts";

const RECORD_BYTES = 100;
const UNCHANGED = { bytes: undefined, inodes: undefined, namespaces: undefined };

let node: TestNode;
let lastId = 1;

const startNode = async (): Promise<void> => {
  node = await TestNode.start({ scrubBytesPerSecond: 0 });
};
const limit = (change: LimitsChange) => setLimits.apply(node.node.maintenance.settings, { tenant: "t", ...change });

afterEach(() => jest.restoreAllMocks());

/** Creates an inode, and returns whether it got write-behind. */
async function create(client: NodeClient, ns: string): Promise<boolean> {
  const ino = ++lastId;
  const puts = [{ key: inodeKey(ino), link: 0, chunks: [], value: new Uint8Array(RECORD_BYTES) }];
  const { response } = await client.call("commit", { ns, delta: makeDelta(ino, { puts, leases: [ino], wantsExclusive: true }) });
  return response.exclusive.includes(ino);
}

describe("a neighbour with write-behind", () => {
  beforeAll(startNode);
  afterAll(() => node.stop());

  test("[NODE-8] is not recalled when a namespace gets a quota or fills it, nor is its loan", async () => {
    const [ofFull, ofOther] = [jest.fn(), jest.fn()];
    const [full, other] = [await node.client("t", { onRecall: ofFull }), await node.client("t", { onRecall: ofOther })];
    await full.call("namespaceCreate", { name: "full" });
    await limit({ ns: "default", inodes: 1_000_000 });
    expect(await create(other, "default")).toBeTrue();
    expect((await other.call("spareBorrow", { ns: "default", loan: 1, bytes: MIB, needed: MIB })).response.granted).toBe(MIB);

    await limit({ ns: "full", bytes: 10 * MIB });
    expect(await create(full, "full")).toBeTrue();
    expect((await full.call("namespaceCredit", { ns: "full", bytes: 20 * MIB, needed: 20 * MIB })).response.overQuota).toBeTrue();
    expect((await full.call("spareRecall", { ns: "full", overQuota: true })).response.isPending).toBeFalse();
    expect([ofFull.mock.calls.length, ofOther.mock.calls.length]).toEqual([1, 0]);

    await limit({ inodes: 1_000_000 });
    expect(ofOther).toHaveBeenCalledTimes(1);
  });

  test("[NODE-8] gets more of it, and a new quota, while another namespace waits for a suspended mount", async () => {
    const [recalled, resumed] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    const onRecall = (): Promise<void> => {
      recalled.resolve();
      return resumed.promise;
    };
    const [suspended, other] = [await node.client("t", { onRecall }), await node.client("t")];
    await other.call("namespaceCreate", { name: "stuck" });
    expect(await create(suspended, "stuck")).toBeTrue();
    const waiting = limit({ ns: "stuck", inodes: 10 });
    await recalled.promise;
    await limit({ ns: "default", inodes: 2_000_000 });
    expect(await create(other, "default")).toBeTrue();
    expect(Bun.peek.status(waiting)).toBe("pending");
    resumed.resolve();
    await waiting;
  });
});

describe.each([3, 30])("with %i idle namespaces and a tenant's quota", (count) => {
  const usedBy = async (client: NodeClient) => (await client.call("tenantLimit", UNCHANGED)).response.used;

  beforeAll(async () => {
    await startNode();
    const client = await node.client("t");
    for (let i = 0; i < count; i++) {
      await client.call("namespaceCreate", { name: `idle${i}` });
      await create(client, `idle${i}`);
    }
    await client.call("snapshotCreate", { ns: "idle0", name: "s", token: 1 });
    await client.close();
    await limit({ bytes: 1_024 * MIB, inodes: 1_000_000 });
    await node.restart();
  });
  afterAll(() => node.stop());

  test("[NODE-14] the first reports after a start have all figures, take turns, and open no namespace", async () => {
    const opened = jest.spyOn(OpenShards.prototype, "added");
    const client = await node.client("t");
    const tenant = await node.node.tenant("t");
    void node.node.storage.scheduler.tenantQueue("t").namespaces.common.run(() => tenant.usage());
    expect(tenant.namespaces().filter(({ shard }) => shard.totals() !== null).length).toBeLessThanOrEqual(READ_AT_ONCE_MAX);
    await nodeMetrics(node.node.view);
    expect(await usedBy(client)).toEqual({ inodes: count, bytes: count * RECORD_BYTES, namespaces: count + 1 });
    expect((await client.call("snapshotUsage", {})).response).toEqual({ bytes: 0, namespaces: [] });
    expect((await statusOf(node.node.view, "t")).tenants).toMatchObject([{ namespaces: count + 1 }]);
    expect(await nodeMetrics(node.node.view)).toContain('kiseki_node_namespace_snapshots{tenant="t",namespace="idle0"} 1');
    expect(opened).not.toHaveBeenCalled();
  });

  test("[NODE-14] a session and its writes look at no idle namespace", async () => {
    await usedBy(await node.client("t"));
    const read = jest.spyOn(LazyShard.prototype, "chunkSums");
    const released = jest.spyOn(NamespaceLeases.prototype, "releaseAll");
    const named = jest.spyOn(NamespaceSet.prototype, "names");
    const client = await node.client("t");
    for (let i = 0; i < 3; i++) expect(await create(client, "default")).toBeTrue();
    await client.call("statfs", { ns: "default" });
    expect((await usedBy(client)).inodes).toBe(count + 3);
    await client.close();
    expect([new Set(read.mock.contexts).size, released.mock.calls.length, named.mock.calls.length]).toEqual([1, 1, 0]);
  });

  test("[NODE-7] the usage follows a namespace that wakes up, is retired, revived and deleted", async () => {
    const client = await node.client("t");
    const { inodes } = await usedBy(client);
    await create(client, "idle1");
    expect((await usedBy(client)).inodes).toBe(inodes + 1);
    await client.call("namespaceRetire", { name: "idle1", keepSeconds: 600 });
    expect((await usedBy(client)).inodes).toBe(inodes + 1);
    await client.call("namespaceRevive", { name: "idle1" });
    await create(client, "idle1");
    expect((await usedBy(client)).inodes).toBe(inodes + 2);
    await client.call("namespaceDelete", { name: "idle1", force: true });
    expect((await usedBy(client)).inodes).toBe(inodes - 1);
  });
});
