/** kiseki restore of one tenant or one namespace, while the node that was backed up keeps running. */
import { Database } from "bun:sqlite";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

let node: TestNode;
let live: TestMount;
let backup: string;
let sums: string;

const SUMS = "sha256sum */data";
const restore = (...args) =>
  kiseki(["restore", "--from", backup, "--json", ...args, ...(args.includes("--data-dir") ? ["--ca", node.dataDir] : [])]);
const newDirectory = () => join(tempDirectory("restored-"), "data");
const mountOf = (restored, namespace) =>
  TestMount.mount({ addr: restored.addr, credentials: (tenant) => node.credentials(tenant) }, { namespace });

beforeAll(async () => {
  node = await TestNode.start();
  const asTenant = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await kiseki(["namespace", "create", "first", ...asTenant]);
  await kiseki(["namespace", "rename", "first", "proj", ...asTenant]);
  live = await TestMount.mount(node, { namespace: "all" });
  await using other = await TestMount.mount(node, { tenant: "u" });
  await runOk("bash", [
    "-ec",
    `for d in ${live.path}/{default,proj} ${other.path}; do head -c 1M /dev/urandom > $d/data; sync $d/data; done`,
  ]);
  sums = await runOk("bash", ["-c", SUMS], { cwd: live.path });
  backup = join(tempDirectory("backup-"), "to");
  expect((await kiseki(["backup", "--data-dir", node.dataDir, "--to", backup])).status).toBe(0);
  await runOk("bash", ["-ec", "echo newer > proj/data; rm default/data"], { cwd: live.path });
});

test("one tenant is restored without the other tenants' keys and data", async () => {
  const dataDir = newDirectory();
  const { stdout } = await restore("--data-dir", dataDir, "--tenant", "t");
  expect(JSON.parse(stdout)).toMatchObject({ namespaces: 2, chunks: 2, damages: 0 });
  expect(readdirSync(join(dataDir, "tenants"))).toEqual(["t"]);
  const [point] = readdirSync(join(backup, "points"));
  using whole = Database.deserialize(readFileSync(join(backup, "points", point, "node.db")).fill(1, 18, 20));
  const { wrapped } = whole.query("SELECT wrapped FROM keys WHERE tenant = 'u'").get();
  expect(readFileSync(join(dataDir, "node.db")).includes(wrapped)).toBe(false);
  await using restored = await TestNode.start({ dataDir });
  await using mount = await mountOf(restored, "all");
  expect(await runOk("bash", ["-c", SUMS], { cwd: mount.path })).toBe(sums);
});

test("one namespace is restored by its current name with only its chunks, and the live data is untouched", async () => {
  const dataDir = newDirectory();
  const { stdout } = await restore("--data-dir", dataDir, "--tenant", "t", "--namespace", "proj");
  expect(JSON.parse(stdout)).toMatchObject({ namespaces: 1, chunks: 1, damages: 0 });
  await using restored = await TestNode.start({ dataDir });
  await using mount = await mountOf(restored, "all");
  expect(await runOk("bash", ["-c", SUMS], { cwd: mount.path })).toBe(`${sums.split("\n")[1]}\n`);
  expect(await runOk("cat", [join(live.path, "proj/data")])).toBe("newer\n");
});

test("a tenant or namespace that the backup lacks is refused, and nothing is written", async () => {
  const dataDir = newDirectory();
  expect((await restore("--data-dir", dataDir, "--tenant", "v")).stderr).toEndWith("has no tenant v; available: t, u\n");
  expect(await restore("--data-dir", dataDir, "--tenant", "t", "--namespace", "first")).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/has no namespace first of tenant t; available: (default, proj|proj, default)\n$/),
  });
  expect((await restore("--data-dir", dataDir, "--namespace", "proj")).status).toBe(2);
  expect(existsSync(dataDir)).toBe(false);
});
