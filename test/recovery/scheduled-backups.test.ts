/** What an unattended backup needs: a record of its success, the cluster's S3 settings, and retries after a failover. */
import { afterEach, expect, test } from "bun:test";
import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { type BucketRequest, s3Error } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterEach(cleanUp);

const NO_ROLE = { AWS_EC2_METADATA_DISABLED: "true" };
const TO_BUCKET = ["--to", "s3://bucket/backup"];

/** The backup's time in a node's metrics, in milliseconds, or NaN while the node does not respond. */
async function shownMs(port: number): Promise<number> {
  const metrics = await scrape(port).catch(() => "");
  return Math.round(1_000 * Number(/^kiseki_node_full_backup_timestamp_seconds\{cluster="[\w-]+"\} (.*)$/m.exec(metrics)?.[1]));
}

const untilShown = (port: number, ms: number) => until(async () => (await shownMs(port)) === ms, `the backup of ${ms}`);
/** A backup's name is its time. */
const timeOf = (report: string): number => Date.parse(JSON.parse(report).name.replace(/T(\d\d)-(\d\d)-/, "T$1:$2:"));

async function fill(site: TestNode | TestCluster, tenant = "t"): Promise<void> {
  const mount = await TestMount.mount(site, { tenant });
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", "count=1", "conv=fsync"]);
  await mount.unmount();
}

test("[BACKUP-35] a node shows its last good backup after a restart, and no backup that failed or lacks something", async () => {
  const port = await freePort();
  const node = await TestNode.start({ args: ["--http", String(port)] });
  for (const tenant of ["t", "lost"]) await fill(node, tenant);
  const to = tempDirectory("backup-");
  const backUp = (place: string, ...more: string[]) =>
    run(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", place, "--json", ...more]);
  await untilShown(port, 0);
  const goodMs = timeOf((await backUp(to)).stdout);
  expect(await shownMs(port)).toBe(goodMs);

  await node.stop();
  const [chunk = ""] = new Bun.Glob("tenants/t/chunks/??/*").scanSync({ cwd: node.dataDir, absolute: true });
  const intact = readFileSync(chunk);
  writeFileSync(chunk, Buffer.alloc(intact.length));
  expect(await backUp(tempDirectory("backup-"))).toMatchObject({ status: 1, stderr: expect.stringContaining("1 corrupt item") });
  writeFileSync(chunk, intact);
  const [tenant, aside] = [join(node.dataDir, "tenants/lost"), join(node.dataDir, "../lost")];
  renameSync(tenant, aside);
  expect(await backUp(to)).toMatchObject({ status: 1, stderr: expect.stringContaining("tenant lost is in backup") });
  expect(await backUp(to, "--force")).toMatchObject({ status: 0 });
  await runOk("cp", ["-aT", aside, tenant]);
  await node.restart();
  await untilShown(port, goodMs);

  writeFileSync(join(node.dataDir, "last-backup"), "corrupt");
  expect(await shownMs(port)).toBe(0);
});

test("missing or wrong S3 keys get their own remedy", async () => {
  using s3 = new ScriptedS3();
  const node = await TestNode.start();
  const backUp = ["backup", "--data-dir", node.dataDir, ...TO_BUCKET];
  for (const command of [backUp, ["restore", "--list", "--from", "s3://bucket/backup"]]) {
    const { status, stderr } = await run(KISEKI, [...command, "--s3-endpoint", s3.endpoint], {
      env: { ...NO_ROLE, HOME: tempDirectory() },
    });
    expect(status).toBe(1);
    expect(stderr).toMatch(/^kiseki: no credentials for the S3 store: .* give --s3-credentials FILE [^;]*\n$/);
  }
  s3.rule = () => s3Error(403, "InvalidAccessKeyId");
  expect((await run(KISEKI, [...backUp, "--s3-endpoint", s3.endpoint], { env: SCRIPTED_KEYS })).stderr).toBe(
    "kiseki: the object store s3://bucket refused: the access key is unknown (403 InvalidAccessKeyId)\n",
  );
  expect(await run(KISEKI, [...backUp, "--s3-endpoint", s3.endpoint, "--retries", "many"], { env: SCRIPTED_KEYS })).toMatchObject({
    status: 2,
    stderr: "kiseki: --retries many: expected a number from 0 to 100\n",
  });
});

test("[BACKUP-35, BACKUP-36] a cluster's backup uses its S3 settings, is repeated after a failover, and shows on every node", async () => {
  using s3 = new ScriptedS3();
  const keys = join(tempDirectory(), "keys");
  writeFileSync(keys, "[default]\naws_access_key_id = key\naws_secret_access_key = secret\n", { mode: 0o600 });
  const ports: Record<string, number> = { a: await freePort(), b: await freePort(), c: await freePort() };
  // With the default lease, a busy machine would add failovers of its own.
  const init = [...s3.args, "--s3-credentials", keys, "--lease", "6s"];
  const cluster = await TestCluster.start({ init, env: NO_ROLE, serve: (name) => ["--http", String(ports[name])] });
  await fill(cluster);
  await cluster.untilHealthy();
  await cluster.pinTenants();
  const command = ["backup", "--cluster", cluster.file, "--data-dir", cluster.node("a").dataDir, ...TO_BUCKET, "--json"];
  const backUp = (retries: number) => run(KISEKI, [...command, "--retries", String(retries)], { env: NO_ROLE });
  const writesPoint = ({ kind, keys: [key] }: BucketRequest): boolean => kind === "put" && key.startsWith("backup/points/");
  const killed: string[] = [];
  /** Kills the owner while the backup holds its snapshot. The backup continues once the tenant has the next owner. */
  const failOverOnce = (): void => {
    s3.rule = (request) => {
      if (!writesPoint(request)) return undefined;
      s3.rule = () => undefined;
      return cluster.owner().then(async (owner) => {
        killed.push(owner);
        await cluster.node(owner).kill();
        await until(async () => (await cluster.owner()) !== owner, "the failover");
        return s3.bucket.execute(request);
      });
    };
  };

  s3.rule = (request) => (writesPoint(request) ? s3Error(403, "AccessDenied") : undefined);
  expect(await backUp(5)).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: [^\n]*AccessDenied\)\n$/) });
  failOverOnce();
  expect(await backUp(0)).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: [^\n]*; run it again to resume\n$/) });
  await cluster.node(killed[0]).restart();
  await cluster.untilHealthy();
  await cluster.pinTenants();
  for (const port of Object.values(ports)) await untilShown(port, 0);

  failOverOnce();
  const repeated = await backUp(5);
  expect(repeated).toMatchObject({ status: 0, stderr: expect.stringMatching(/^kiseki: [^\n]*; retry 1 of 5 in \d+ s\n/) });
  await cluster.node(killed[1]).restart();
  for (const port of Object.values(ports)) await untilShown(port, timeOf(repeated.stdout));
  await runOk(KISEKI, ["restore", "--check", "--from", "s3://bucket/backup", "--s3-endpoint", s3.endpoint], { env: SCRIPTED_KEYS });
});
