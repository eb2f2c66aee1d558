/** No operation of a node unlocks a live database. An outside reader would delete its write-ahead log, and a crash would then lose data. */
import { afterAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const SELECT = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM sqlite_schema')";

type Site = Pick<TestNode, "addr" | "credentials">;
type Operations = Record<string, () => Promise<unknown>>;

/** After each operation, tries an outside reader and syncs a file. Then crashes the node, and reads the files. */
async function survives(site: Site, node: TestNode, operations: Operations): Promise<void> {
  const mount = await TestMount.mount(site);
  const write = (name: string) => runOk("bash", ["-ec", 'echo "$0" > "$0"; sync "$0"', name], { cwd: mount.path });
  await write("first");
  for (const [name, operation] of Object.entries(operations)) {
    await operation();
    for (const file of ["node.db", "tenants/t/namespaces/default/shard.db"]) {
      const path = join(node.dataDir, file);
      expect((await run("python3", ["-c", SELECT, path])).stderr, `${file} after ${name}`).toContain("database is locked");
      expect(existsSync(`${path}-wal`)).toBe(true);
    }
    await write(name);
  }
  await mount.unmount();
  await node.restart("SIGKILL");
  await using again = await TestMount.mount({ addr: node.addr, credentials: (tenant) => site.credentials(tenant) });
  const names = ["first", ...Object.keys(operations)];
  expect(await runOk("cat", names, { cwd: again.path })).toBe(`${names.join("\n")}\n`);
}

test("[NODE-9] a single node's databases stay locked after a backup and a shred", async () => {
  const node = await TestNode.start();
  const other = ["--data-addr", node.addr, "--credentials", await node.credentials("other")];
  await runOk(KISEKI, ["namespace", "list", ...other]);
  await survives(node, node, {
    backup: () => runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", join(tempDirectory("backup-"), "to")]),
    shred: () => runOk(KISEKI, ["tenant", "shred", "other", ...other, "--yes"]),
  });
});

test("[NODE-9] a cluster node's databases stay locked after a metadata backup, a backup, a verification and a replica's copy", async () => {
  const cluster = await TestCluster.start({ names: ["a"], serve: () => ["--metadata-backup-interval", "1s"] });
  const node = cluster.node("a");
  const place = ["--cluster", cluster.file, "--data-dir", node.dataDir];
  await survives(cluster, node, {
    metadata: () => until(() => node.log().includes("metadata backed up")),
    backup: () => runOk(KISEKI, ["backup", ...place, "--to", join(tempDirectory("backup-"), "to")]),
    verify: () => runOk(KISEKI, ["serve", "--verify", ...place]),
    replica: async () => {
      // A new replica needs no copy while etcd has the whole log.
      await until(async () => (await cluster.etcd.keys()).includes("/base/t/default"), "the log to be truncated");
      await cluster.add("b");
      await until(() => cluster.node("b").log().includes("this node has a new copy of the namespace"));
      await cluster.node("b").stop();
    },
  });
});
