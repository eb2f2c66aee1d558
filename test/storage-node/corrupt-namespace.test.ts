/** The database of one namespace does not open, and the tenant's other namespace goes on. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { shardFile } from "../support/node/corrupt-shard.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";

afterAll(cleanUp);
beforeEach(declareFault);

const STORE = "head -c 1M /dev/urandom | dd of=$0 conv=fsync status=none";
let node: TestNode;
let own: string[];
let limit: string[];
let grant: string;
/** Of both namespaces, from before the corruption. */
let running: TestMount;

beforeAll(async () => {
  node = await TestNode.start({ args: ["--scrub-rate", "0"] });
  own = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  limit = ["tenant", "limit", "t", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["namespace", "create", "broken", ...own]);
  await runOk(KISEKI, [...limit, "--bytes", "32M", "--inodes", "1000"]);
  grant = (await issueGrantFile(node, await node.credentials("t"), "--namespace", "broken:rw,default:rw")).file;
  running = await TestMount.mount(node, { namespace: "broken,default" });
  for (const ns of ["broken", "default"]) await runOk("sh", ["-c", STORE, `${running.path}/${ns}/before`]);
  await node.stop();
  writeFileSync(shardFile(node, "broken"), Buffer.alloc(4_096, 1), { flag: "r+" });
  await node.restart();
});

test("[TRUST-9] a mount of both namespaces reconnects, and writes to the intact one", async () => {
  await runOk("sh", ["-c", STORE, `${running.path}/default/after`]);
  expect((await run("mkdir", [`${running.path}/broken/new`])).stderr).toContain("Input/output error");
  await running.unmount();
});

test("[TRUST-9] a grant for both namespaces uses the intact one, and learns that the other is corrupt", async () => {
  await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => grant }, { namespace: "default" });
  await runOk("sh", ["-ec", `cksum before; ${STORE}`, "granted"], { cwd: mount.path });
  expect(await outcomeOf((await connect(node.addr, identityIn(grant))).call("namespaceState", { ns: "broken" }))).toBe("damaged");
});

test("[QUOTA-6] namespace list -l shows the corrupt namespace as unknown", async () => {
  const { status, stdout } = await run(KISEKI, ["namespace", "list", "-l", ...own]);
  expect(status).toBe(0);
  expect(stdout).toMatch(/\nbroken +unknown +- +unknown +- +unknown +unknown +unknown\ndefault +[\d.]+ MiB .* 0 B\n$/);
});

test("[TRUST-9] the tenant's quota is shown and enforced, and status names the corrupt namespace", async () => {
  await using mount = await TestMount.mount(node);
  await runOk("df", [mount.path]);
  await runOk(KISEKI, ["snapshot", "create", mount.path, "first"]);
  expect(JSON.parse(await runOk(KISEKI, ["quota", mount.path, "--json"])).bytes.limit).toBe(32 << 20);
  expect(JSON.parse(await runOk(KISEKI, [...limit, "--json"])).used.bytes).toBeGreaterThan(3 << 20);
  expect((await run("sh", ["-c", "head -c 40M /dev/urandom > large"], { cwd: mount.path })).stderr).toContain("quota exceeded");
  expect((await run(KISEKI, ["status", "--json"])).stdout).toContain("t/broken");
});

test("[TRUST-9] a backup reports the corrupt namespace, and restores the other", async () => {
  const [to, dataDir] = [tempDirectory("backup-"), join(tempDirectory("restored-"), "data")];
  const backup = await run(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to]);
  expect([backup.status, backup.stdout + backup.stderr]).toEqual([
    1,
    expect.stringContaining("namespace broken: tenants/t/namespaces/broken/shard.db is corrupt"),
  ]);
  expect((await run(KISEKI, ["restore", "--from", to, "--data-dir", dataDir, "--ca", node.dataDir])).stderr).toContain("1 corrupt item");
  await using restored = await TestNode.start({ dataDir });
  await using mount = await TestMount.mount({ addr: restored.addr, credentials: () => node.credentials("t") });
  expect(await runOk(KISEKI, ["fsck", mount.path, "--data"])).toContain("all is well");
});
