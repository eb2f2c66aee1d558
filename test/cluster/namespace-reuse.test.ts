/** A replica learns of a namespace's deletion while it is still creating its copy. */
import { afterAll, expect, test } from "bun:test";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp } from "../support/harness.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

const NAMES = Array.from({ length: process.env.KISEKI_TEST_LONG === undefined ? 20 : 100 }, (_, i) => `n${i}`);
const [OLD, NEW, LATER] = [5, 6, 7];

test("after a failover, a namespace that was deleted and created again has its new records only, and is writable", async () => {
  // A lease that a loaded machine does not miss: the only failover is the planned one.
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "10s"] });
  const client = await connect(cluster.addr, identityIn(await cluster.credentials("t")));
  let deltaId = 1;
  const put = (ns: string, ino: number) =>
    client.call("commit", {
      ns,
      delta: makeDelta(deltaId++, { puts: [{ key: inodeKey(ino), link: 0, chunks: [], value: new Uint8Array(8) }] }),
    });
  for (const name of NAMES) {
    await client.call("namespaceCreate", { name });
    await put(name, OLD);
    await client.call("namespaceDelete", { name, force: true });
    await client.call("namespaceCreate", { name });
    await put(name, NEW);
  }
  await cluster.untilHealthy();
  await cluster.node(await cluster.owner()).stop();
  for (const ns of NAMES) {
    await put(ns, LATER);
    const { records } = (await client.call("get", { ns, keys: [OLD, NEW, LATER].map((ino) => inodeKey(ino)) })).response;
    expect(records.map((record) => record !== null)).toEqual([false, true, true]);
  }
});
