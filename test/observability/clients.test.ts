/** The clients of a storage node, in kiseki clients and in the node's log. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { hostname } from "node:os";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { wholeLines } from "../support/live-files.ts";
import { issueGrantFile } from "../support/node/grants.ts";

/** For the first request of a new connection. */
const TIMEOUT_MS = 30_000;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

interface Client {
  tenant: string;
  host: string;
  address: string;
  namespaces: string[];
  kind: string;
  connections: number;
  receivedBytes: number;
}

async function clientsBy(...who: string[]): Promise<Client[]> {
  const { status, stdout, stderr } = await kiseki(["clients", "--data-addr", node.addr, ...who, "--json"]);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  return stdout
    .split("\n")
    .filter((line) => line !== "")
    .map((line) => JSON.parse(line) as Client);
}

/** A mount identifies itself shortly after it starts. */
async function untilThere(count: number, ...who: string[]): Promise<Client[]> {
  const deadline = performance.now() + TIMEOUT_MS;
  let found = await clientsBy(...who);
  while (found.length !== count && performance.now() < deadline) found = await clientsBy(...who);
  expect(found).toHaveLength(count);
  return found;
}

test("a tenant sees its own mounts and the CA's holder sees all; the log records each mount and unmount", async () => {
  await using first = await TestMount.mount(node);
  await using second = await TestMount.mount(node, { tenant: "other" });
  await runOk("dd", ["if=/dev/urandom", `of=${join(first.path, "file")}`, "bs=1M", "count=4", "conv=fsync"]);
  const own = ["--credentials", await node.credentials("t")];
  const [mine] = await untilThere(1, ...own);
  expect(mine).toMatchObject({ tenant: "t", host: hostname(), namespaces: ["default"], kind: "mount" });
  expect(mine?.address).toMatch(/^127\.0\.0\.1:\d+$/);
  expect(mine?.connections).toBeGreaterThan(0);
  const all = await untilThere(2, "--ca", join(node.dataDir, "pki"));
  expect(all.map(({ tenant }) => tenant).sort()).toEqual(["other", "t"]);

  const table = await kiseki(["clients", "--data-addr", node.addr, ...own]);
  expect(table.stdout).toMatch(/^HOST +ADDRESS +TENANT +NAMESPACES +KIND +VERSION +SINCE +STATE +REQUESTS +WRITTEN +READ\n/);
  expect(table.stdout).toMatch(new RegExp(`^${hostname()} +127\\.0\\.0\\.1:\\d+ +t +default +mount `, "m"));

  await first.unmount();
  await second.unmount();
  await untilThere(0, ...own);
  const lines = wholeLines(node.log())
    .filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line) as { msg: string; tenant?: string; remoteAddress?: string; host?: string });
  for (const msg of ["client connected", "session ended"]) {
    expect(lines.find((line) => line.msg === msg && line.tenant === "t" && line.host === hostname())?.remoteAddress).toStartWith(
      "127.0.0.1:",
    );
  }
});

test("kiseki status of a node shows a tenant its own statistics, and the CA's holder everyone's", async () => {
  await using mount = await TestMount.mount(node, { tenant: "seen" });
  await runOk("dd", ["if=/dev/urandom", `of=${join(mount.path, "file")}`, "bs=1M", "count=4", "conv=fsync"]);
  const own = ["--credentials", await node.credentials("seen")];
  await untilThere(1, ...own);
  const status = async (...who: string[]) => await kiseki(["status", "--data-addr", node.addr, ...who]);
  const told = JSON.parse((await status(...own, "--json")).stdout);
  expect(told).toMatchObject({ address: node.addr, version: expect.any(String), tenants: [{ tenant: "seen", namespaces: 1, clients: 1 }] });
  expect(told.tenants[0].bytes).toBeGreaterThan(4 * 1024 ** 2);
  const all = await status("--ca", join(node.dataDir, "pki"));
  expect(all.stdout).toContain(`${node.addr}  `);
  expect(all.stdout).toMatch(/^seen +4\.\d MiB +no limit +\d+ +1 +1 +[1-9]\d*$/m);
  expect((await kiseki(["status", "--data-addr", "127.0.0.1:1", ...own])).status).toBe(3);
  await mount.unmount();
});

test("[LOAD-4] --by job sums the machines of a job, whose grants have the labels of the Slurm scripts", async () => {
  const credentials = await node.credentials("t");
  const mounts = await Promise.all(
    ["alice@cn01:job-17", "alice@cn02:job-17", "alice@cn01:job-18"].map(async (label) => {
      const { file } = await issueGrantFile(node, credentials, "--label", label);
      return await TestMount.mount({ addr: node.addr, credentials: async () => file });
    }),
  );
  await untilThere(mounts.length, "--credentials", credentials);
  const jobs = await clientsBy("--credentials", credentials, "--by", "job", "--interval", "0.1");
  expect(jobs).toHaveLength(2);
  expect(jobs).toContainEqual(expect.objectContaining({ job: "alice:job-17", tenant: "t", clients: 2 }));
  expect(jobs).toContainEqual(expect.objectContaining({ job: "alice:job-18", tenant: "t", clients: 1 }));
});
