/** A node starts although etcd is away, whichever of its requests meets the outage. */
import { afterEach, expect, spyOn, test } from "bun:test";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa } from "#common/pki/certificates.ts";
import { GrpcConnection, GrpcError, UNAVAILABLE } from "#node/cluster/etcd/grpc.ts";
import { etcdNetwork } from "#node/cluster/etcd/network.ts";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { TestNode as InProcessNode } from "#node/testing/node.ts";
import { ETCD_3_4_23 } from "../simulator/cluster/etcd/versions.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { DEADLINE_MS, until } from "../support/deadline.ts";
import { cleanUp, KISEKI, onCleanUp, run, tempDirectory } from "../support/harness.ts";
import { Members, NODES } from "./members.ts";

afterEach(cleanUp);

/** The client itself repeats a read once. */
const LOST_RESPONSES = 2;
const CONCURRENT_STARTS = 12;

test("[CLUSTER-12] a node starts whichever request is executed without a response", async () => {
  const etcd = await startEtcd(tempDirectory("etcd-"));
  const end = () => etcd.process.kill("SIGKILL");
  onCleanUp({ end, endNow: end });
  const template = await testClusterFile(etcd.url, tempDirectory("cluster-"), 1);
  /** By endpoint: the requests until the outage. */
  const untilOutage = new Map<string, number>();
  using _connect = spyOn(etcdNetwork, "connect").mockImplementation((endpoint) => {
    const connection = new GrpcConnection(etcd.url);
    const stream = connection.stream.bind(connection);
    connection.stream = (path, request, onMessage, options) => {
      const call = stream(path, request, onMessage, options);
      const left = untilOutage.get(endpoint);
      if (options.isOpen || left === undefined) return call;
      untilOutage.set(endpoint, left - 1);
      if (left > 0 || left <= -LOST_RESPONSES) return call;
      return { ...call, done: call.done.then(() => Promise.reject(new GrpcError(UNAVAILABLE, "the response was lost"))) };
    };
    return connection;
  });
  let next = 0;
  const startNodes = async (): Promise<void> => {
    for (let hasMetOutage = true; hasMetOutage;) {
      const request = next++;
      const [cluster, endpoint] = [`c${request}`, `${etcd.url}/${request}`];
      const file = { ...template, cluster, ca: await makeCa(cluster), chunks: tempDirectory("chunks-"), etcd: { endpoints: [endpoint] } };
      untilOutage.set(endpoint, request);
      const node = await InProcessNode.start({ cluster: { file, node: "a", address: null } });
      hasMetOutage = untilOutage.get(endpoint) < 0;
      untilOutage.delete(endpoint);
      // The node must first take the tenant, and shares its thread with all starting nodes.
      const client = await node.client("t", { connectTimeoutMs: DEADLINE_MS });
      expect((await client.call("namespaceList", {})).response.names).toEqual(["default"]);
      await node.stop();
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_STARTS }, startNodes));
  expect(next).toBeGreaterThan(3 * CONCURRENT_STARTS);
});

test("[CLUSTER-12] a node joins after a pause that outlasts its lease, and whose requests are executed late", async () => {
  for (let afterMs = 0, hasJoined = false; !hasJoined; afterMs += 20) {
    await using cluster = new Members(ETCD_3_4_23);
    const { requests } = cluster.network.route(NODES[0]);
    const paused = Bun.sleep(afterMs).then(async () => {
      hasJoined = cluster.member(NODES[1]) !== undefined;
      requests.hold();
      await Bun.sleep(15_000);
      requests.release();
    });
    await cluster.start();
    await cluster.until(() => Bun.peek.status(paused) !== "pending");
    await cluster.pass(3_000);
    expect(cluster.member(NODES[1]).nodes.addresses).toHaveLength(NODES.length);
  }
});

test("[CLUSTER-12] a wrong certificate fails the start, and a signal ends the wait for etcd", async () => {
  const { etcd, file } = await TestCluster.start({ names: [] });
  const directory = tempDirectory("node-");
  const serve = ["serve", "--data-dir", join(directory, "data"), "--listen", "127.0.0.1:0", "--node-id", "a", "--chunk-servers", "0"];
  const settings = JSON.parse(readFileSync(file, "utf8"));
  for (const tls of [{ ca: settings.ca.cert }, settings.ca]) {
    const wrong = join(directory, "wrong.json");
    writeFileSync(wrong, JSON.stringify({ ...settings, etcd: { ...settings.etcd, ...tls } }), {
      mode: 0o600,
    });
    expect(await run(KISEKI, [...serve, "--cluster", wrong])).toMatchObject({
      status: 1,
      stderr: expect.stringMatching(/certificate|SSL/),
    });
  }

  for (const url of etcd.urls) await etcd.kill(url);
  const log = join(directory, "log");
  await using node = Bun.spawn([KISEKI, ...serve, "--cluster", file], { stderr: Bun.file(log) });
  await until(() => readFileSync(log, "utf8").includes("the node waits for etcd"));
  node.kill("SIGTERM");
  expect(await node.exited).toBe(0);
});
