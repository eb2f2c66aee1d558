/** Planned work on a running cluster: a drain or a restart while chunks are deleted, and a new client certificate for etcd. */
import { afterAll, expect, test } from "bun:test";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { issueNode, makeCa } from "#common/pki/certificates.ts";
import { inMount } from "../recovery/site.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk } from "../support/harness.ts";
import { deletesChunks, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterAll(cleanUp);
Object.assign(process.env, SCRIPTED_KEYS);

/** Long enough for a handover that does not wait. */
const DELETION_MS = 1_000;

test.concurrent.each(["drain", "stop"])(
  "[CLUSTER-6] a %s during a deletion leaves no mark in etcd, and no notice in the store",
  async (step) => {
    using s3 = new ScriptedS3();
    const cluster = await TestCluster.start({
      names: ["a", "b"],
      init: [...s3.args, "--lease", "30s"],
      serve: () => ["--gc-grace", "1s", "--metadata-backup-interval", "0"],
    });
    const begun = Promise.withResolvers<void>();
    s3.rule = (request) =>
      deletesChunks(request) ? begun.promise.then(() => Bun.sleep(DELETION_MS)).then(() => s3.bucket.execute(request)) : undefined;
    const credentials = await cluster.credentials("t");
    await inMount(cluster.addr, credentials, "for i in $(seq 40); do head -c 50K /dev/urandom > f$i; done");
    const owner = await cluster.owner();
    await inMount(cluster.addr, credentials, "rm f*");
    await until(() => s3.requests.some(deletesChunks), "a deletion");
    const left = step === "drain" ? cluster.command("drain", owner) : cluster.node(owner).stop();
    if (step === "drain") await until(async () => (await cluster.etcd.keys()).includes("/drain/"), "the drain to begin");
    begun.resolve();
    await left;
    await until(async () => !(await cluster.etcd.keys()).includes("/deleting/"), "the marks to go");
    await until(() => !s3.bucket.objects.keys().some((key) => key.includes("/deleting-")), "the notices to go");
    expect(await cluster.owner()).not.toBe(owner);
    await cluster.kill();
  },
);

test("the manual's commands replace a client certificate that etcd no longer accepts", async () => {
  const cluster = await TestCluster.start({ names: ["a"], init: ["--lease", "30s"] });
  const credentials = await cluster.credentials("t");
  await inMount(cluster.addr, credentials, "echo kept > f");
  const file = JSON.parse(readFileSync(cluster.file, "utf8"));
  const directory = dirname(cluster.file);
  writeFileSync(join(directory, "etcd.pem"), file.etcd.cert);
  writeFileSync(join(directory, "etcd.key"), file.etcd.key);
  const { cert, key } = await issueNode(await makeCa("other"), "other", "client", [], 1);
  writeFileSync(cluster.file, JSON.stringify({ ...file, etcd: { ...file.etcd, cert, key } }));
  expect(await cluster.status()).toBeNull();

  const manual = readFileSync(join(import.meta.dir, "../../docs/operate/CLUSTER.md"), "utf8");
  const lines = manual.match(/^ {4}.* new\.json.*$/gm);
  expect(lines).toHaveLength(2);
  await runOk("sh", ["-ec", [`cd ${directory}`, `kiseki() { ${KISEKI} "$@"; }`, ...lines].join("\n")]);
  copyFileSync(join(directory, "new.json"), cluster.file);
  await cluster.node("a").restart();
  expect(await inMount(cluster.addr, credentials, "cat f")).toBe("kept\n");
});
