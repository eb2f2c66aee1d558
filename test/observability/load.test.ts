/** Who loads a cluster: kiseki clients, the dashboard's table, and the metrics of namespaces. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { hostname } from "node:os";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { kiseki } from "../support/cli.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, type TestMount, type TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";
import { background, mountJob, objectsOf } from "./jobs.ts";

const WRITE =
  "import os, sys\nd, n, size = sys.argv[1:]; os.mkdir(d)\nfor i in range(int(n)): open(f'{d}/{i}', 'wb').write(os.urandom(int(size)))";
const APPEND_FOREVER = "import os, sys\nfd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)\nwhile True: os.write(fd, b'x'); os.fsync(fd)";

const ports: Record<string, number> = {};
let cluster: TestCluster;
let first: TestNode;
let writer: TestMount;
let reader: TestMount;
let asOperator: string[];

beforeAll(async () => {
  for (const name of ["a", "b", "c"]) ports[name] = await freePort();
  // Node a transfers chunks in a child process, and the others in their own.
  const serve = (name: string) => [
    "--http",
    String(ports[name]),
    "--transports",
    "tcp-direct",
    "--chunk-servers",
    name === "a" ? "1" : "0",
  ];
  cluster = await TestCluster.start({ serve });
  first = cluster.node("a");
  writer = await mountJob(first, "alice:job-17", ["-o", "transport=tcp"]);
  reader = await mountJob(first, "bob:job-18", ["-o", "transport=tcp-direct"]);
  asOperator = ["clients", "--data-addr", cluster.addr, "--ca", join(first.dataDir, "pki"), "--interval", "0.2"];
});
afterAll(cleanUp);

/** The bytes that the writer has written and the reader has read, by the listing and by the metrics. */
async function totals(): Promise<number[]> {
  const clients = new Map((await objectsOf(...asOperator)).map((client) => [client.label, client]));
  const metrics = await scrape(ports[await cluster.owner()]);
  const ofNamespace = (name: string) => sampleOf(metrics, `kiseki_node_namespace_${name}_total{tenant="t",namespace="default"}`);
  expect(Math.min(ofNamespace("requests"), ofNamespace("thread_seconds"))).toBeGreaterThan(0);
  return [
    clients.get("alice:job-17").receivedBytes,
    clients.get("bob:job-18").sentBytes,
    ofNamespace("written_bytes"),
    ofNamespace("read_bytes"),
  ];
}

test.each([
  [100, 200],
  [100, 4 * KIB],
  [24, MIB],
])("[LOAD-1] %d files of %d bytes count for their client and their namespace", async (files, bytes) => {
  const before = await totals();
  await runOk("python3", ["-c", WRITE, join(writer.path, String(bytes)), String(files), String(bytes)]);
  await runOk(KISEKI, ["flush", writer.path]);
  await runOk("sh", ["-c", `cat ${bytes}/* >/dev/null`], { cwd: reader.path });
  let shares: number[] = [];
  await until(async () => {
    shares = (await totals()).map((total, i) => (total - before[i]) / (files * bytes));
    return shares.every((share) => share >= 1);
  });
  for (const share of shares) expect(share).toBeWithin(1, 1.1);
});

test("[LOAD-2] the running job comes first, although another has done more, in each grouping and on every node's dashboard", async () => {
  await using _ = background("python3", "-c", APPEND_FOREVER, join(reader.path, "log"));
  const busiest = async (...more: string[]) => {
    let rows = [];
    await until(async () => {
      rows = await objectsOf(...asOperator, "--count", "1", ...more);
      return rows[0].receivedBytesPerSecond > 0 && rows[0].cpuSecondsPerSecond > 0;
    });
    return rows;
  };
  expect(await busiest()).toMatchObject([{ label: "bob:job-18" }, { label: "alice:job-17", receivedBytesPerSecond: 0 }]);
  expect(await busiest("--by", "label", "--top", "1")).toMatchObject([{ label: "bob:job-18", tenant: "t", clients: 1 }]);
  expect(await busiest("--by", "host")).toMatchObject([{ host: hostname(), clients: 2 }]);
  expect(await busiest("--by", "namespace")).toMatchObject([{ namespace: "default", clients: 2 }]);
  for (const port of Object.values(ports)) {
    const { tables } = await (await fetch(`http://127.0.0.1:${port}/data`)).json();
    expect(tables.at(-1).rows[0]).toContain("bob:job-18");
  }
});

test("[LOAD-2, LOAD-3] the operator sees the tenants of all owners, a tenant only itself, and a host name stays text", async () => {
  const other = await connect(cluster.addr, identityIn(await cluster.credentials("other")));
  await other.call("introduce", { kind: "mount", host: "\x1b[2J<b>\n", namespaces: [] });
  expect(await cluster.owner("other")).not.toBe(await cluster.owner("t"));
  const table = await runOk(KISEKI, [...asOperator, "--count", "1"]);
  expect(table).toContain("3 clients");
  expect(table).toContain(String.raw`\x1b[2J<b>\x0a`);
  const page = { node: first.addr, after: 0 };
  expect((await other.call("clientPage", { ...page, all: false })).response.clients).toMatchObject([{ info: { tenant: "other" } }]);
  expect(await outcomeOf(other.call("clientPage", { ...page, all: true }))).toBe("not_authorized");
  expect(await outcomeOf(other.call("trafficReport", { sessions: [] }))).toBe("not_authorized");
});

test.each(["--by=user", "--interval=0", "--top=x", "--count=0"])("kiseki clients refuses %s", async (option) => {
  expect(await kiseki([...asOperator, option])).toMatchObject({
    status: 2,
    stdout: "",
    stderr: expect.stringContaining(option.split("=")[0]),
  });
});
