/** kiseki certificate replace-ca, on a single node and on a cluster. */
import { afterAll, expect, test } from "bun:test";
import { copyFileSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa } from "#common/pki/certificates.ts";
import { directoryRecords } from "#node/chunks/store-records.ts";
import { readClusterFile } from "#node/cluster/cluster-file.ts";
import { MetadataObjects } from "#node/recovery/backup/metadata-objects.ts";
import { copyOf, inMount, newDirectory, refused, Site, SUMS, serveOnce, untilStopped, writeFiles } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

const top = tempDirectory("replace-ca-");
const replaceCa = (...args: string[]) => run(KISEKI, ["certificate", "replace-ca", ...args]);
const renew = ({ dataDir }: TestNode, file: string) =>
  runOk(KISEKI, ["tenant", "renew", "t", "--data-dir", dataDir, "--credentials", file]);

test("[CA-1, CA-2, CA-3] a node refuses all of its former CA, a mount continues with a new grant, and a restore keeps the new CA", async () => {
  await using node = await TestNode.start();
  const here = ["--data-dir", node.dataDir];
  const [issuer, page, operator, backups] = ["issuer.json", "page.pem", "operator.pem", "backups"].map((name) => join(top, name));
  const credentials = await node.credentials("t");
  const { file: grant } = await issueGrantFile(node, credentials);
  await runOk(KISEKI, ["tenant", "issuer", "t", ...here, "--credentials", credentials, "--out", issuer]);
  await runOk(KISEKI, ["certificate", "page", "127.0.0.1", ...here, "--out", page]);
  await runOk(KISEKI, ["certificate", "operator", "alice", ...here, "--out", operator]);
  const former = [credentials, grant, issuer].map(identityIn);
  await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => grant });
  const { name } = JSON.parse(await runOk(KISEKI, ["backup", ...here, "--to", backups, "--json"]));
  const formerPki = copyOf(join(node.dataDir, "pki"));
  expect(await replaceCa(...here)).toMatchObject(refused("its node is running"));
  await node.stop();

  // This stops the command between the CA's key and its certificate.
  const obstacle = join(node.dataDir, "pki/ca.crt.new");
  mkdirSync(obstacle);
  expect(await replaceCa(...here)).toMatchObject({ status: 1 });
  expect(await serveOnce(node.dataDir, [])).toMatchObject(refused("run kiseki certificate replace-ca again"));
  rmdirSync(obstacle);
  expect(await replaceCa(...here)).toMatchObject({ status: 0, stderr: "" });
  const port = await freePort();
  await node.restart("SIGTERM", ["--http", `${port}`, "--http-certificate", page]);

  expect(await renew(node, credentials)).not.toContain("stays valid");
  for (const identity of former) {
    await expect(connect(node.addr, identity)).rejects.toThrow("the client's credentials are from a former one");
    await expect(connect(node.addr, { ...identity, ca: identityIn(credentials).ca })).rejects.toThrow("not issued by the cluster's CA");
  }
  await until(() => readFileSync(join(node.dataDir, "audit.log"), "utf8").includes("CA was replaced"), "the refusal in the audit log");
  const scraped = await run("curl", [
    "-sSf",
    "--noproxy",
    "*",
    "--cert",
    operator,
    "--cacert",
    operator,
    `https://127.0.0.1:${port}/metrics`,
  ]);
  expect(scraped.stderr).toMatch(/error: 40[13]/);
  await until(() => mount.log().includes("CA was replaced"), "the mount to name the cause");
  copyFileSync((await issueGrantFile(node, credentials)).file, grant);
  await until(async () => (await run("bash", ["-ec", writeFiles("later", 1)], { cwd: mount.path })).status === 0, "the mount to write");
  await mount.unmount();

  const restore = async (said: string, ca: string): Promise<TestNode> => {
    const dataDir = newDirectory();
    expect(await runOk(KISEKI, ["restore", "--from", backups, "--backup", name, "--data-dir", dataDir, "--ca", ca])).toContain(said);
    return await TestNode.start({ dataDir });
  };
  await using revived = await restore("if you have replaced it since then", formerPki);
  await expect(connect(revived.addr, identityIn(credentials))).rejects.toThrow("the node has a former one");
  await runOk(KISEKI, ["backup", ...here, "--to", backups]);
  await using restored = await restore("the CA was replaced after the backup", node.dataDir);
  await (await connect(restored.addr, identityIn(credentials))).close();
});

test("[CA-1, CA-3] a cluster admits only nodes with the new file, and only that file recovers it from the metadata backup", async () => {
  const site = await Site.create(["--lease", "10s"]);
  const node = await site.start("a", newDirectory(), ["--metadata-backup-interval", "1s"]);
  const credentials = await node.credentials("t");
  const sums = await inMount(site.addr, credentials, `${writeFiles("f", 1)}; ${SUMS}`);
  const [before, writtenMs] = [readClusterFile(site.file), Date.now()];
  const backup = new MetadataObjects(directoryRecords(site.chunks), before.ca.key);
  await until(async () => ((await backup.tenant("t"))?.madeAtMs ?? 0) > writtenMs, "a metadata backup");
  await node.stop();
  const [namespace] = (await backup.tenant("t")).namespaces;
  const [stale, edited] = [site.on(site.etcd), site.on(site.etcd)];
  writeFileSync(edited.file, JSON.stringify({ ...before, ca: await makeCa(before.cluster) }));
  expect(await serveOnce(node.dataDir, edited.as("a"))).toMatchObject(refused("the file has another CA than the cluster"));
  expect(await replaceCa("--data-dir", node.dataDir)).toMatchObject(refused("give --cluster FILE"));

  // An unreadable object stops the command in the middle of the metadata backup.
  const obstacle = join(site.chunks, "_kiseki/tenant-x");
  mkdirSync(obstacle);
  expect(await replaceCa("--cluster", site.file)).toMatchObject({ status: 1 });
  expect(await serveOnce(node.dataDir, site.as("a"))).toMatchObject(refused("repeat an interrupted replace-ca"));
  rmdirSync(obstacle);
  expect(await replaceCa("--cluster", site.file)).toMatchObject({ status: 0, stderr: "" });
  for (const read of [() => backup.site(), () => backup.tenant("t"), () => backup.readCopy(namespace).next()])
    await expect(read()).rejects.toThrow("another cluster or CA");
  expect(await replaceCa("--cluster", stale.file)).toMatchObject(refused("CA was replaced"));
  expect(await stale.recover("--from", node.dataDir, "--force")).toMatchObject(refused("CA was replaced"));

  const restarted = await site.start("a", node.dataDir, ["--metadata-backup-interval", "0"]);
  await renew(restarted, credentials);
  await (await connect(restarted.addr, identityIn(credentials))).close();
  await restarted.stop();
  const recovered = await site.recover("--from-store");
  expect(recovered).toMatchObject({ status: 0 });
  await site.start("a", recovered.dataDir);
  expect(await inMount(site.addr, credentials, SUMS)).toBe(sums);
  await site.kill();
});

longTest("[CA-1, KEY-1] a node that was frozen during the replacement stops, and a new key survives a failover", async () => {
  const site = await Site.create(["--lease", "10s"]);
  const [a, b, c] = await Promise.all(["a", "b", "c"].map((name) => site.start(name)));
  const [old, next] = [await a.credentials("t"), join(top, "next.json")];
  const sums = await inMount(site.addr, old, `${writeFiles("f", 1)}; ${SUMS}`);
  await site.untilHealthy();
  process.kill(c.pid, "SIGSTOP");
  await Promise.all([a.stop(), b.stop()]);
  expect(await replaceCa("--cluster", site.file).finally(() => process.kill(c.pid, "SIGCONT"))).toMatchObject({ status: 0 });
  await untilStopped(c, "CA was replaced");
  await c.kill();
  await Promise.all([a, b, c].map((node) => node.restart()));
  await site.untilHealthy();
  await runOk(KISEKI, ["tenant", "replace-key", "t", "--data-dir", b.dataDir, "--credentials", old, "--out", next]);
  for (const node of [a, b, c]) {
    await site.untilHealthy();
    await node.stop();
    expect(await inMount(site.addr, next, SUMS)).toBe(sums);
    await node.restart();
  }
  await site.kill();
});
