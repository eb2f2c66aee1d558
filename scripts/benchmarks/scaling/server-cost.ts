/** The CPU time that a GiB costs a chunk server and its node, which is the owner, with a grant, a quota and S3 over HTTPS. */
import { join } from "node:path";
import { TestCluster } from "#test/support/cluster/test-cluster.ts";
import { KISEKI, runOk, TestMount } from "#test/support/harness.ts";
import { issueGrantFile } from "#test/support/node/grants.ts";
import { TestS3 } from "#test/support/stores/test-s3.ts";
import { tlsFront } from "#test/support/stores/tls-front.ts";
import { markdownTable } from "../harness/report.ts";
import { cpuMicroseconds } from "./cpu-time.ts";
import { moveFiles, SMALL_FILE_BYTES, SMALL_FILE_THREADS } from "./move-files.ts";

const GIB = 2 ** 30;
const STREAM = { count: 1, bytes: GIB / 2, threads: 1 };
const SMALL_FILES = { count: 2_000, bytes: SMALL_FILE_BYTES, threads: SMALL_FILE_THREADS };
const ROWS = [
  { name: "a stream over TLS", transport: "tcp", files: STREAM },
  { name: "a stream over tcp-direct", transport: "tcp-direct", files: STREAM },
  { name: "110 KB files over TLS", transport: "tcp", files: SMALL_FILES },
];

export async function benchServerCost(): Promise<string> {
  const s3 = await TestS3.start();
  const front = await tlsFront(s3.direct.endpoint, "127.0.0.1");
  const cluster = await TestCluster.start({
    names: ["a"],
    init: ["--chunks", `s3://${s3.bucket}/cost`, "--s3-endpoint", front.url, "--lease", "20s"],
    serve: () => ["--chunk-servers", "1", "--transports", "tcp-direct"],
    env: { ...s3.environment, NODE_EXTRA_CA_CERTS: front.caFile },
  });
  const node = cluster.node("a");
  await (await TestMount.mount(cluster)).unmount();
  const operator = ["--data-addr", cluster.addr, "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", "default", "--bytes", "1T", ...operator]);
  const { file } = await issueGrantFile(node, await cluster.credentials("t"));
  const pids = [...node.serverPids, node.pid];

  const lines: string[][] = [];
  for (const [row, { name, transport, files }] of ROWS.entries()) {
    const cells: string[] = [];
    for (const mode of ["w", "r", "r"] as const) {
      const args = ["-o", `transport=${transport},cache_l2_max=0`];
      const mount = await TestMount.mount({ addr: cluster.addr, credentials: async () => file }, { args });
      const before = pids.map(cpuMicroseconds);
      await moveFiles(mode, join(mount.path, String(row)), files);
      const seconds = pids.map((pid, i) => (cpuMicroseconds(pid) - (before[i] ?? 0)) / 1e6);
      cells.push(seconds.map((each) => ((each * GIB) / (files.count * files.bytes)).toFixed(2)).join(", "));
      await mount.unmount();
    }
    lines.push([name, ...cells]);
  }
  return markdownTable(["CPU seconds for a GiB: chunk server, owner", "written", "read from S3", "read from the cache"], lines);
}
