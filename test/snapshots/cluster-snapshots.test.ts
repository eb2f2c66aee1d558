/** Snapshots in a cluster: imported, replicated through copies and the log, read from replicas, and kept across failover and recovery. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { ROOT_INO, SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { TestEtcd } from "../support/cluster/test-etcd.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { sh, snapshot, snapshotTree, treeOf } from "./support.ts";

afterAll(cleanUp);

/** Enough that each of three nodes is the first choice of one, except in one run of a million. */
const READERS = 40;

test("[SNAP-3, SNAP-5, SNAP-7, SNAP-8] snapshots are imported and replicated, read from every replica, and survive failover and recovery", async () => {
  const [etcd, single] = await Promise.all([TestEtcd.start(), TestNode.start()]);
  const credentials = await single.credentials("t");
  let mount = await TestMount.mount(single);
  await sh(mount, "mkdir d; head -c 300000 /dev/urandom > d/one; seq 100 > d/small");
  const imported = await treeOf(mount);
  await snapshot("create", mount, "imported");
  await sh(mount, "rm d/one");
  await mount.unmount();
  await single.stop();

  const directory = tempDirectory("cluster-");
  const [file, chunks] = [join(directory, "cluster.json"), join(directory, "chunks")];
  mkdirSync(chunks);
  const init = ["cluster", "init", ...etcd.options, "--chunks", chunks, "--ca", join(single.dataDir, "pki"), "--out", file];
  await until(async () => (await run(KISEKI, init)).status === 0, "etcd to respond");
  await runOk(KISEKI, ["cluster", "import", "--cluster", file, "--node-id", "a", "--data-dir", single.dataDir]);
  const start = async (name: string, dataDir = join(directory, name)) => {
    const port = await freePort();
    return { name, port, node: await TestNode.start({ dataDir, args: ["--cluster", file, "--node-id", name, "--http", String(port)] }) };
  };
  const nodes = [await start("a", single.dataDir), ...(await Promise.all([start("b"), start("c")]))];
  const status = () => run(KISEKI, ["cluster", "status", "--cluster", file, "--json"]);
  await until(async () => (await status()).status === 0, "all nodes to have copies");
  expect(JSON.parse((await status()).stdout)).toMatchObject({ format: { current: 7 } });
  const ownerName = async (): Promise<string | null> => JSON.parse((await status()).stdout).tenants[0].owner;

  const addrs = nodes.map(({ node }) => node.addr);
  const cluster = { addr: addrs.join(), credentials: async () => credentials };
  mount = await TestMount.mount(cluster);
  await sh(mount, "head -c 300000 /dev/urandom > d/two; seq 5 >> d/small");
  const logged = await treeOf(mount);
  const { id } = JSON.parse(await snapshot("create", mount, "logged", "--json"));
  await sh(mount, "rm -r d; sync .");

  const { ca, cert, key } = JSON.parse(readFileSync(credentials, "utf8"));
  const timeouts = { requestTimeoutMs: 60_000, connectTimeoutMs: 60_000 };
  const readers = Array.from({ length: READERS }, () => {
    const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
    return new NodeClient({ addrs, tls: { ca, cert, key }, sessionId, role: "meta", clientVersion: "test", ...timeouts });
  });
  await Promise.all(readers.map((reader) => reader.connect()));
  const root = { ns: snapshotAddress("default", id), ino: ROOT_INO, want: { lease: true, region0MaxBytes: 0 } };
  const readAll = async (): Promise<void> => {
    for (const { response } of await Promise.all(readers.map((reader) => reader.call("inode", root))))
      expect(response.inode).toMatchObject({ leased: false, counters: { entries: 1 } });
  };
  const readsAt = async ({ port }: { port: number }) => sampleOf(await scrape(port), "kiseki_node_replica_reads_total") ?? 0;
  await until(async () => {
    await readAll();
    return (await Promise.all(nodes.map(readsAt))).filter((reads) => reads > 0).length >= nodes.length - 1;
  }, "both replicas to serve reads");
  const first = await ownerName();
  const [owner, ...replicas] = nodes.toSorted((a, b) => Number(b.name === first) - Number(a.name === first));
  replicas[0].node.freeze();
  await readAll();
  replicas[0].node.resume();
  await Promise.all(readers.map((reader) => reader.close()));

  await until(async () => (await status()).status === 0, "the frozen replica to rejoin");

  const grant = join(directory, "grant.json");
  const issuer = ["--ca", join(single.dataDir, "pki"), "--data-addr", cluster.addr, "--credentials", credentials];
  await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, "--namespace", "default@logged", "--expires", "1h", "--out", grant]);
  const replicaReads = async (): Promise<number> => (await Promise.all(nodes.map(readsAt))).reduce((sum, reads) => sum + reads);
  const before = await replicaReads();
  // One mount in three chooses the owner.
  await until(async () => {
    await using job = await TestMount.mount({ ...cluster, credentials: async () => grant });
    expect(await treeOf(job)).toBe(logged);
    await job.unmount();
    return (await replicaReads()) > before;
  }, "a snapshot mount with a grant to read from a replica");

  await snapshot("hold", mount, "logged");
  const reader = await TestMount.mount(cluster, { args: ["-o", "snapshot=imported"] });
  await owner.node.kill();
  await until(async () => ![null, owner.name].includes(await ownerName()), "a failover");
  await expect(snapshot("delete", mount, "imported")).rejects.toThrow("is mounted");
  expect(JSON.parse(await snapshot("create", mount, "later", "--prefix", "l", "--keep", "1", "--json")).kept).toEqual([
    { name: "logged", reasons: expect.arrayContaining(["held", "granted"]) },
  ]);
  // A mount that ends before it has reconnected cannot end its session.
  await until(async () => (await run(KISEKI, ["status", reader.path])).status === 0, "the snapshot's mount to reconnect");
  await reader.unmount();
  expect(await Promise.all([snapshotTree(cluster, "imported"), snapshotTree(cluster, "logged")])).toEqual([imported, logged]);
  await snapshot("delete", mount, "imported");
  await mount.unmount();

  const backup = join(directory, "backup");
  await runOk(KISEKI, ["backup", "--cluster", file, "--data-dir", replicas[0].node.dataDir, "--to", backup]);
  expect(await runOk(KISEKI, ["restore", "--from", backup, "--list"])).toEndWith(", data format 6\n");

  await Promise.all(replicas.map(({ node }) => node.stop()));
  const [out, dataDir] = [join(directory, "recovered.json"), join(directory, "recovered")];
  const from = replicas.flatMap(({ node }) => ["--from", node.dataDir]);
  await runOk(KISEKI, ["cluster", "recover", "--cluster", file, "--node-id", "r", ...from, "--data-dir", dataDir, "--out", out, "--force"]);
  const recovered = await TestNode.start({ dataDir, args: ["--cluster", out, "--node-id", "r"] });
  await using old = await TestMount.mount({ ...cluster, addr: recovered.addr }, { args: ["-o", "snapshot=logged"] });
  expect(await treeOf(old)).toBe(logged);
  expect(await snapshot("list", old)).toMatch(/^NAME.*\nlogged .* manual\nlater .*\n$/);
  expect(JSON.parse((await run(KISEKI, ["cluster", "status", "--cluster", out, "--json"])).stdout).format.current).toBe(7);
});
