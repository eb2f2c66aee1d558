/** The set-up of docs/operate/PROJECTS.md on real mounts: projects with quotas, a job with a grant, and the trash. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import { kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { auditLogOf, connect, HARMLESS, identityIn, newSessionId, tryEverything } from "../support/node/modified-client.ts";
import { ALICE, mountForUsers, runOkAs } from "../support/posix/users.ts";

afterAll(cleanUp);

let node: TestNode;
let directory: string;
/** The options of the administrator's commands. */
let ca: string[];
let credentials: string[];

const sh = (script: string, cwd: string): Promise<string> => runOk("bash", ["-ec", script], { cwd });
const grant = (...options: string[]) => kiseki(["tenant", "grant", "acme", ...ca, ...credentials, ...options], { cwd: directory });

beforeAll(async () => {
  node = await TestNode.start({ args: ["--transports", "tcp-direct"] });
  directory = tempDirectory("projects-");
  ca = ["--ca", join(node.dataDir, "pki")];
  credentials = ["--credentials", await node.credentials("acme")];
  const create = (name: string) => runOk(KISEKI, ["namespace", "create", name, "--data-addr", node.addr, ...credentials]);
  await Promise.all(["datasets", "climate", "genomics"].map(create));
});

test("[GRANT-1, GRANT-4, AUDIT-1] two projects with quotas; a job reads a snapshot, writes its output and reaches nothing else; its grant expires; a user restores a tree", async () => {
  declareFault();
  for (const project of ["climate", "genomics"])
    await runOk(KISEKI, [
      "tenant",
      "limit",
      "acme",
      "--namespace",
      project,
      "--bytes",
      "16M",
      "--inodes",
      "1000",
      ...ca,
      "--data-addr",
      node.addr,
    ]);
  const site = await mountForUsers(node, "allow_other,trash_days=7", { tenant: "acme", namespace: "all" });
  await sh("seq 200000 > genomics/patients; sync genomics/patients", site.path);
  const foreignChunk = await sh("find tenants/acme/chunks -type f -printf '%f\\n'", node.dataDir);
  await sh(`seq 700000 > datasets/train; chown ${ALICE.uid} climate; sync .`, site.path);
  await runOk(KISEKI, ["snapshot", "create", join(site.path, "datasets"), "v1"]);
  await sh("echo newer > datasets/train", site.path);

  const scope = ["--namespace", "datasets@v1", "--namespace", "climate:rw"];
  const jobFile = join(directory, "job.json");
  expect(await grant(...scope, "--expires", "1h", "--out", jobFile)).toMatchObject({
    status: 0,
    stderr: `kiseki: the grant is in ${jobFile}\n`,
  });
  const asJob = ["--data-addr", node.addr, "--credentials", jobFile];
  expect(await runOk(KISEKI, ["namespace", "list", ...asJob])).toBe("climate\ndatasets\n");

  const job = mountpoint();
  const files = ["--cache-dir", join(directory, "cache"), "--log-file", join(directory, "job.log")];
  await runOk(KISEKI, ["mount", job, ...asJob, ...files, "-o", "transport=tcp-direct"]);
  expect(await sh("ls; seq 700000 | cmp - datasets/train; tac datasets/train > climate/model; sync .", job)).toBe("climate\ndatasets\n");
  await sh("seq 700000 | tac | cmp - climate/model", site.path);
  expect((await run("touch", [join(job, "datasets/new")])).stderr).toContain("Read-only file system");
  expect(await sh("df --block-size=1M --output=size climate | tail -n 1", job)).toMatch(/^ *16\n$/);
  expect((await run("bash", ["-c", "head -c 20M /dev/urandom > climate/big"], { cwd: job })).stderr).toContain("Disk quota exceeded");
  // The bound on the grant's space neither ends the writes early, nor fails those that were accepted.
  expect(Number(await sh("sync climate/big; stat -c %s climate/big", job))).toBeGreaterThan(10 * 2 ** 20);
  await sh("rm climate/big", job);
  await runOk(KISEKI, ["umount", job]);

  // The modified client even knows the id of one of the other project's chunks.
  const chunk = Uint8Array.fromHex(foreignChunk.trim());
  const target = { tenant: "acme", ns: "genomics", dentry: dentryKey(1, new Uint8Array(16)), chunk, session: newSessionId() };
  const { ok = [], not_found } = await tryEverything(await connect(node.addr, identityIn(jobFile)), target);
  // The receipts are invalid, and lockInherit names no session.
  expect(ok).toEqual([...HARMLESS, "chunkReceipts", "lockInherit"].sort());
  expect(not_found).toEqual(expect.arrayContaining(["list", "get", "commit", "chunkGet", "rdmaGet"]));
  await sh("seq 200000 | cmp - genomics/patients", site.path);
  expect(auditLogOf(node)).toContainEqual(expect.objectContaining({ action: "keyShred", outcome: "refused" }));

  await untilGrantExpiresInUse(scope);

  const tree = "mkdir -p results/run1; echo 0.93 > results/run1/score; rm -r results";
  const restore = `${tree}; kiseki trash restore results > /dev/null; cat results/run1/score`;
  expect(await runOkAs(ALICE, join(site.path, "climate"), restore)).toBe("0.93\n");
});

/** A slow machine may need longer than the grant lasts to mount it, so each attempt doubles that time. */
async function untilGrantExpiresInUse(scope: readonly string[]): Promise<void> {
  const path = mountpoint();
  const files = ["--cache-dir", join(directory, "cache"), "--log-file", join(directory, "brief.log")];
  let options: string[] = [];
  let seconds = 1.5;
  await until(async () => {
    seconds *= 2;
    options = ["--data-addr", node.addr, "--credentials", join(directory, `${seconds}.json`)];
    expect((await grant(...scope, "--label", `${seconds}`, "--expires", `${seconds}s`, "--out", `${seconds}.json`)).status).toBe(0);
    return (await kiseki(["mount", path, ...options, ...files, "--connect-timeout", "2s"])).status === 0;
  });
  const endOfSession = () =>
    auditLogOf(node).find(({ who, action }) => action === "sessionEnd" && "label" in who && who.label === `${seconds}`);
  await until(() => endOfSession() !== undefined);
  expect(endOfSession()?.reason).toBe("the grant has expired");
  expect((await run("mkdir", [join(path, "climate/late")])).stderr).toContain("Input/output error");
  expect(await kiseki(["namespace", "list", ...options])).toMatchObject({ status: 4, stderr: expect.stringContaining("expired") });
  await runOk(KISEKI, ["umount", path]);
}

test("[GRANT-4, AUDIT-1] grants are listed, and revoked on the host of a stopped node; such commands are audited", async () => {
  const issued = await grant("--namespace", "datasets", "--read-only", "--expires", "48h", "--out", "-", "--json");
  expect(JSON.parse(issued.stdout)).toMatchObject({ tenant: "acme" });
  const { serial, ...described } = JSON.parse(issued.stderr);
  expect(described).toMatchObject({ namespaces: [{ name: "datasets", readOnly: true, snapshot: null }], revoked: false });
  expect(await runOk(KISEKI, ["tenant", "grants", "acme", "--data-addr", node.addr, ...credentials])).toContain(`serial ${serial}\t`);

  await node.stop();
  await runOk(KISEKI, ["tenant", "revoke", "acme", ...ca, "--serial", serial]);
  expect(readFileSync(join(node.dataDir, "pki/revoked"), "utf8")).toStartWith(serial);
  expect((await grant("--namespace", "datasets", "--expires", "1h", "--out", "-")).stderr).toContain("no storage node is running");
  expect(auditLogOf(node).slice(-2)).toMatchObject([
    { who: { role: "local", uid: 0 }, action: "kiseki tenant revoke", details: { serial: [serial] }, outcome: "ok" },
    { action: "kiseki tenant grant", outcome: "failed" },
  ]);
});
