/** kiseki cluster import moves a single node's data into a cluster. The tenants' credentials stay valid. */

import { afterAll, expect, test } from "bun:test";
import { cpSync, existsSync, mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { clusterSource } from "#node/recovery/backup/cluster-snapshot.ts";
import { kiseki, mountArguments } from "../support/cli.ts";
import { TestEtcd } from "../support/cluster/test-etcd.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { withholdLastChunk } from "../support/node/withheld-chunk.ts";
import { TestCeph } from "../support/stores/ceph.ts";

afterAll(cleanUp);

const TREE =
  "mkdir -p a/b; seq 100000 > a/numbers; head -c 9000000 /dev/urandom > a/b/bytes; ln -s a link; echo small > small; chmod 640 small";
const SUCCEEDED = { status: 0, stderr: "" };
const sums = (path: string): Promise<string> =>
  runOk("bash", ["-c", "find . -type f -print0 | sort -z | xargs -0 cksum; find . -printf '%P %m %y %l\\n' | sort"], { cwd: path });

test("[BACKUP-4] files, names and limits are imported and replicated, and a killed import resumes", async () => {
  const etcd = await TestEtcd.start();
  const single = await TestNode.start();
  await runOk(KISEKI, ["namespace", "create", "photos", ...(await mountArguments(single))]);
  const before = await TestMount.mount(single, { namespace: "all" });
  for (const name of ["default", "photos"]) await runOk("bash", ["-ec", TREE], { cwd: join(before.path, name) });
  const expected = await sums(before.path);
  await before.unmount();
  await runOk(KISEKI, ["namespace", "rename", "photos", "pictures", ...(await mountArguments(single))]);
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "1G", "--data-dir", single.dataDir]);
  const credentials = await single.credentials("t");
  const second = await TestMount.mount(single, { tenant: "u" });
  await runOk("bash", ["-ec", TREE], { cwd: second.path });
  const expectedOfSecond = await sums(second.path);
  await second.unmount();
  const credentialsOfSecond = await single.credentials("u");
  const namespaceOfSecond = (addr: string, ...args: string[]) =>
    runOk(KISEKI, ["namespace", ...args, "--data-addr", addr, "--credentials", credentialsOfSecond]);
  await namespaceOfSecond(single.addr, "delete", "default", "--force");
  const deleted = await namespaceOfSecond(single.addr, "list", "--deleted");
  expect(deleted).toStartWith("default\tuntil ");
  await single.stop();
  // Stands for another node's directory with the same CA.
  const copy = join(tempDirectory(), "copy");
  cpSync(single.dataDir, copy, { recursive: true });

  const directory = tempDirectory("cluster-");
  const [file, other, chunks] = [join(directory, "cluster.json"), join(directory, "other.json"), join(directory, "chunks")];
  mkdirSync(chunks);
  // A lease that a loaded machine does not miss: a failover ends a backup.
  const init = ["cluster", "init", ...etcd.options, "--chunks", chunks, "--lease", "10s"];
  await until(async () => (await run(KISEKI, [...init, "--out", other])).status === 0, "etcd to answer");
  await runOk(KISEKI, [...init, "--ca", join(single.dataDir, "pki"), "--out", file]);
  const importing = (dataDir: string, of = file, node = "a") => [
    "cluster",
    "import",
    "--cluster",
    of,
    "--node-id",
    node,
    "--data-dir",
    dataDir,
  ];
  expect(await kiseki(importing(single.dataDir, other))).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("kiseki cluster init --ca"),
  });

  // Settings in the cluster must not silently replace the node's settings. A shred marker must not apply to a live tenant.
  const etcdKey = (path: string): string => `${prefixOf(readClusterFile(file))}${path}`;
  const client = etcdOf(readClusterFile(file));
  for (const [key, value, refusal] of [
    ["file/limits.json", "{}", "the cluster has a limits.json of its own"],
    ["shredded/t", "", "tenant t was shredded in the cluster"],
  ] as const) {
    await client.txn([], [{ put: etcdKey(key), value }]);
    expect(await kiseki(importing(single.dataDir))).toMatchObject({ status: 1, stderr: expect.stringContaining(refusal) });
    await client.txn([], [{ remove: etcdKey(key) }]);
  }

  {
    using _ = await withholdLastChunk(join(single.dataDir, "tenants/t/chunks"));
    const killed = Bun.spawn([KISEKI, ...importing(single.dataDir)], { stdio: ["ignore", "ignore", "ignore"] });
    await until(async () => existsSync(join(chunks, "t")) && readdirSync(join(chunks, "t")).length > 0, "the first chunk");
    killed.kill("SIGKILL");
    await killed.exited;
  }
  const done = await kiseki(importing(single.dataDir));
  expect(done).toMatchObject(SUCCEEDED);
  expect(done.stdout).toContain("2 tenants, 3 namespaces");

  // Simulates an import that was killed after registering one tenant in etcd. No node starts with half of the tenants, and the next import
  // registers the other one.
  renameSync(join(single.dataDir, "member"), join(single.dataDir, "importing"));
  const instance = Buffer.from((await client.get(etcdKey("folder/a")))?.value ?? []).toString();
  await client.txn([], [{ remove: etcdKey("tenant/u") }, { put: etcdKey("import/u"), value: instance }]);
  client.close();
  const serving = (dataDir: string) => ["serve", "--cluster", file, "--node-id", "a", "--data-dir", dataDir, "--listen", "127.0.0.1:0"];
  expect(await kiseki(serving(single.dataDir))).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("import into a cluster has not finished"),
  });
  expect(await kiseki(importing(single.dataDir))).toMatchObject(SUCCEEDED);
  expect(await kiseki(importing(single.dataDir))).toMatchObject({ status: 1, stderr: expect.stringContaining("was imported already") });
  expect(await kiseki(importing(copy, file, "z"))).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("the cluster has a tenant t already"),
  });
  // An operator who forgets to import does not get empty tenants, and can still serve the directory as before.
  const forgotten = serving(copy).map((word) => (word === "a" ? "y" : word));
  expect(await kiseki(forgotten)).toMatchObject({ status: 1, stderr: expect.stringContaining("kiseki cluster import") });
  expect(existsSync(join(copy, "member"))).toBe(false);

  const nodeOf = (name: string, dataDir?: string) =>
    TestNode.start({ args: ["--cluster", file, "--node-id", name], ...(dataDir === undefined ? {} : { dataDir }) });
  const a = await nodeOf("a", single.dataDir);
  const rest = await Promise.all([nodeOf("b"), nodeOf("c")]);
  const status = async (): Promise<string> => (await run(KISEKI, ["cluster", "status", "--cluster", file])).stderr;
  await until(async () => (await status()) === "", "all nodes to have copies");
  const cluster = { addr: [a, ...rest].map(({ addr }) => addr).join(), credentials: async () => credentials };
  const after = await TestMount.mount(cluster, { namespace: "all" });
  expect(await sums(after.path)).toBe(expected.replaceAll("photos", "pictures"));
  expect(await runOk(KISEKI, ["quota", after.path])).toContain("1.0 GiB");
  expect(await namespaceOfSecond(cluster.addr, "list")).toBe("");
  expect(await namespaceOfSecond(cluster.addr, "list", "--deleted")).toBe(deleted);
  await runOk("bash", ["-c", "echo more > default/more; rm default/small; sync default/more default"], { cwd: after.path });

  // A backup of a cluster in use has the format of a single node's backup.
  const [backup, restored] = [join(directory, "backup"), join(directory, "restored")];
  const changing = runOk(
    "bash",
    ["-c", `while [ ! -e "${directory}/stop" ]; do head -c 300000 /dev/urandom > pictures/changes && rm pictures/changes; done`],
    { cwd: after.path, timeoutMs: 120_000 },
  );
  // Write access to etcd must not allow choosing the CA of the restored data.
  const writer = etcdOf(readClusterFile(file));
  await writer.txn([], [{ put: etcdKey("file/pki/ca.key"), value: "another" }]);
  writer.close();
  const made = await kiseki(["backup", "--cluster", file, "--data-dir", a.dataDir, "--to", backup]);
  expect(made).toMatchObject(SUCCEEDED);
  await runOk("touch", [join(directory, "stop")]);
  await changing;
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--ca", file]);
  await using alone = await TestNode.start({ dataDir: restored });
  const copied = await TestMount.mount({ addr: alone.addr, credentials: cluster.credentials }, { namespace: "all" });
  await runOk("rm", ["-f", join(copied.path, "pictures/changes")]);
  expect((await sums(copied.path)).replace(/^pictures 755 d .*$/m, "")).toBe((await sums(after.path)).replace(/^pictures 755 d .*$/m, ""));
  await copied.unmount();

  // After a failover no node holds the tenant's chunks for the backup, so the backup must stop.
  const work = tempDirectory("backup-");
  await using held = await clusterSource(readClusterFile(file), new DataDirectory(a.dataDir)).hold(work, new AbortController().signal);
  const { tenants } = JSON.parse((await run(KISEKI, ["cluster", "status", "--cluster", file, "--json"])).stdout) as {
    tenants: { owner: string }[];
  };
  await runOk(KISEKI, ["cluster", "drain", tenants[0]?.owner ?? "", "--cluster", file]);
  await until(async () => held.lost.aborted, "the backup to be given up");
  expect(String(held.lost.reason)).toMatch(/tenant [tu] has moved to another node/);

  // The other nodes have all data of the imported directory.
  await a.stop();
  expect(await runOk("bash", ["-c", "cat default/more; ls default"], { cwd: after.path })).toBe("more\na\nlink\nmore\n");
  await after.unmount();
  await namespaceOfSecond(cluster.addr, "undelete", "default");
  const ofSecond = await TestMount.mount({ ...cluster, credentials: async () => credentialsOfSecond }, { tenant: "u" });
  expect(await sums(ofSecond.path)).toBe(expectedOfSecond);
  await ofSecond.unmount();
});

longTest(
  "[BACKUP-4] chunks move to an object store, a backup reads them from there, and the restored backup is imported again",
  async () => {
    const [ceph, etcd, single] = await Promise.all([TestCeph.start(), TestEtcd.start(), TestNode.start()]);
    const env = ceph.s3Environment;
    const { S3_BUCKET: bucket, S3_ENDPOINT: endpoint } = ceph.settings;
    const before = await TestMount.mount(single);
    await runOk("bash", ["-ec", TREE], { cwd: before.path });
    const expected = await sums(before.path);
    await before.unmount();
    const credentials = await single.credentials("t");
    await single.stop();

    const directory = tempDirectory("cluster-");
    const init = async (of: TestEtcd, dataDir: string, prefix: string): Promise<string> => {
      const file = join(directory, `${prefix}.json`);
      const args = ["cluster", "init", ...of.options, "--ca", join(dataDir, "pki"), "--chunks", `s3://${bucket}/${prefix}`, "--out", file];
      await until(async () => (await run(KISEKI, [...args, "--s3-endpoint", endpoint])).status === 0, "etcd to answer");
      return file;
    };
    const begin = async (dataDir: string, file: string) => {
      const args = ["cluster", "import", "--cluster", file, "--node-id", "a", "--data-dir", dataDir, "--s3-endpoint", endpoint];
      expect(await kiseki(args, { env, timeoutMs: 120_000 })).toMatchObject(SUCCEEDED);
      rmSync(join(dataDir, "tenants/t/chunks"), { recursive: true });
      const node = await TestNode.start({ dataDir, env, args: ["--cluster", file, "--node-id", "a", "--s3-endpoint", endpoint] });
      const mount = await TestMount.mount({ addr: node.addr, credentials: async () => credentials });
      expect(await sums(mount.path)).toBe(expected);
      return { node, mount };
    };
    const file = await init(etcd, single.dataDir, "first");
    const { node, mount } = await begin(single.dataDir, file);
    const backup = join(directory, "backup");
    await runOk(KISEKI, ["backup", "--cluster", file, "--data-dir", node.dataDir, "--to", backup], { env });
    await mount.unmount();
    await node.stop();

    // The whole cluster is lost, etcd and store too.
    const restored = join(directory, "restored");
    await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", restored, "--ca", file]);
    await Promise.all(etcd.urls.map((url) => etcd.kill(url)));
    const again = await begin(restored, await init(await TestEtcd.start(), restored, "second"));
    await again.mount.unmount();
  },
);
