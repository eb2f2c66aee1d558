/** The requests that a running cluster sends to etcd, on the model of each version. */
import { afterAll, expect, spyOn, test } from "bun:test";
import { EtcdClient } from "#node/cluster/etcd/client.ts";
import { modelUrl, useModel } from "../simulator/cluster/etcd/in-process.ts";
import { EtcdModel } from "../simulator/cluster/etcd/model.ts";
import { ETCD_3_4_23, ETCD_3_6_14, ETCD_VERSIONS } from "../simulator/cluster/etcd/versions.ts";
import { cleanUp } from "../support/resources.ts";
import { Members } from "./members.ts";

afterAll(cleanUp);

const ROOT = { user: "root", password: "r", prefix: null };
const NODE = { user: "node", password: "n", prefix: "kiseki/" };

test.each(ETCD_VERSIONS)("an idle cluster on etcd $version compacts, logs nothing and keeps its watches", async (version) => {
  await using cluster = new Members(version);
  const owner = await cluster.start();
  await cluster.pass(10_000);
  using watches = spyOn(EtcdClient.prototype, "watches");
  await cluster.pass(40_000);
  expect(cluster.model.store.compacted).toBe(cluster.model.store.revision);
  expect([cluster.complaints, watches.mock.calls.length, cluster.serving]).toEqual([[], 0, [owner]]);
});

test("a user without the role root serves through the expiry of its tokens, and one warning says how to compact", async () => {
  await using cluster = new Members(ETCD_3_6_14);
  cluster.model.access.users = [ROOT, NODE];
  const owner = await cluster.start({ user: NODE.user, password: NODE.password });
  for (let i = 0; i < 10; i++) {
    cluster.model.access.expireTokens();
    await cluster.pass(5_000);
  }
  expect(cluster.serving).toEqual([owner]);
  expect(cluster.complaints).toEqual([expect.stringMatching(/denies compaction.*role root.*--auto-compaction-retention/)]);
  await cluster.write(`drain/${owner}`);
  await cluster.untilServed(owner);
});

test.each([0, 3])("etcd's work for a listing from revision %d is linear in the number of keys", async (since) => {
  const workPerKey: number[] = [];
  for (const count of [5_000, 20_000]) {
    const model = new EtcdModel(ETCD_3_4_23);
    using _ = useModel(model);
    const put = (key: string) => ({ put: { key, value: new Uint8Array(1), lease: 0n } });
    model.apply([put("other")]);
    model.apply(Array.from({ length: count }, (_, i) => put(`log/${String(i).padStart(6, "0")}`)));
    const { values } = await new EtcdClient({ endpoints: [modelUrl("test")] }).list("log/", { since });
    expect(values.filter(({ value }) => value.length === 1).length).toBe(count);
    workPerKey.push(model.rangeWork / count);
  }
  expect(workPerKey[1]).toBeLessThan(1.1 * (workPerKey[0] as number));
});
