/** 300,000 grants and their revocations, through every step of a site's life. It prints the time of each. */

import { afterAll, expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { issueForTenant } from "#common/pki/cluster.ts";
import { parseCutoff } from "#common/pki/cutoff.ts";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { readRevoked } from "#common/pki/revoked.ts";
import { newDirectory, Site } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { issueGrantFile, jobGrants, revokeAt } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

const GRANTS = 300_000;
/** Counting reads the whole table. */
const RECOUNT_MS = 3_000;
const STEP_TIMEOUT_MS = 1_800_000;
/** These are recorded by a request each. The others are written into the database, as signing them would take an hour. */
const REQUESTED = 500;
const TIMEOUT_MS = 3_600_000;

const kiseki = (...args: string[]): Promise<string> => runOk(KISEKI, args, { timeoutMs: TIMEOUT_MS });

async function timed<T>(step: string, work: () => Promise<T>): Promise<T> {
  const startMs = performance.now();
  const result = await work();
  console.log(`${step}: ${((performance.now() - startMs) / 1_000).toFixed(1)} s`);
  return result;
}

/** The numbers of records and of revocations. */
function countsIn(dataDir: string): number[] {
  using records = new GrantRecords(join(dataDir, "pki"));
  return [records.names().size, [...readRevoked(records.pki).values()].filter((line) => parseCutoff(line) === null).length];
}

test(
  "[REVOKE-1] 300,000 revoked grants survive a backup, an import, new and returning nodes, and a recovery",
  async () => {
    const node = await TestNode.start();
    const pki = join(node.dataDir, "pki");
    const credentials = await node.credentials("t");
    const first = await issueGrantFile(node, credentials);
    await node.stop();
    {
      using records = new GrantRecords(pki);
      const sorted = [...jobGrants(GRANTS - REQUESTED - 1)].sort((a, b) => (a.serial < b.serial ? -1 : 1));
      records.add(sorted.map((record) => ({ tenant: "t", record })));
    }
    await node.restart();
    const operator = await connect(node.addr, await issueForTenant(pki, "t"));
    await timed(`record ${REQUESTED} more`, async () => {
      for (const grant of jobGrants(REQUESTED, 1)) await operator.call("grantRecord", { grant });
    });
    await operator.close();
    const listed = await timed("list", () => kiseki("tenant", "grants", "t", "--ca", pki, "--data-addr", node.addr));
    expect(new Set(listed.trimEnd().split("\n")).size).toBe(GRANTS);
    const revoked = await timed("revoke --all", () => revokeAt(node, "--data-addr", node.addr, "--all"));
    expect(revoked.stdout).toContain(`${GRANTS + 1} certificates revoked`);
    await kiseki("tenant", "renew", "t", "--ca", pki, "--credentials", credentials);
    await timed("restart", () => node.restart());
    const all = [GRANTS, GRANTS + 1];

    const [backups, dataDir] = [tempDirectory("backups-"), newDirectory()];
    await timed("backup", () => kiseki("backup", "--data-dir", node.dataDir, "--to", backups));
    await timed("restore", () => kiseki("restore", "--from", backups, "--data-dir", dataDir, "--ca", node.dataDir));
    expect(countsIn(dataDir)).toEqual(all);
    await node.stop();

    const site = await Site.create(["--ca", pki, "--lease", "10s"]);
    const start = (name: string, directory: string): Promise<TestNode> =>
      TestNode.start({ dataDir: directory, args: [...site.as(name), "--metadata-backup-interval", "0"], startTimeoutMs: TIMEOUT_MS });
    await timed("cluster import", () => kiseki("cluster", "import", ...site.as("a"), "--data-dir", node.dataDir));
    const a = await timed("first start in the cluster", () => start("a", node.dataDir));
    const b = await timed("a new node serves", () => start("b", newDirectory()));
    await expect(connect(b.addr, identityIn(first.file), { role: "chunks" })).rejects.toThrow("revoked");
    await timed("it has all records", () =>
      until(async () => (await Bun.sleep(RECOUNT_MS).then(() => countsIn(b.dataDir)))[0] === GRANTS, "the copy", STEP_TIMEOUT_MS),
    );
    await b.stop();
    const last = await timed("issue one", () => issueGrantFile(a, credentials, "--label", "last"));
    expect(await timed("revoke one by its label", () => revokeAt(a, "--data-addr", a.addr, "--label", "last"))).toMatchObject({
      status: 0,
    });
    await timed("a node returns", () => b.restart());
    await expect(connect(b.addr, identityIn(last.file), { role: "chunks" })).rejects.toThrow("revoked");
    await b.stop();
    const more = all.map((count) => count + 1);

    const [ofCluster, fromCluster] = [tempDirectory("backups-"), newDirectory()];
    await timed("backup of the cluster", () => kiseki("backup", "--cluster", site.file, "--data-dir", a.dataDir, "--to", ofCluster));
    await kiseki("restore", "--from", ofCluster, "--data-dir", fromCluster, "--ca", site.file);
    expect(countsIn(fromCluster)).toEqual(more);

    await a.restart("SIGTERM", ["--metadata-backup-interval", "1s"]);
    await timed("metadata backup", () =>
      until(() => existsSync(join(site.chunks, "_kiseki/site")) && a.log().includes("metadata backed up"), "the backup", STEP_TIMEOUT_MS),
    );
    await a.kill();
    rmSync(a.dataDir, { recursive: true });
    await site.etcd.replace(null);
    const [recovered, file] = [newDirectory(), join(tempDirectory("cluster-"), "recovered.json")];
    await timed("cluster recover", () =>
      kiseki("cluster", "recover", ...site.as("a"), "--from-store", "--force", "--data-dir", recovered, "--out", file),
    );
    expect(countsIn(recovered)).toEqual(more);
    const { cluster } = JSON.parse(readFileSync(file, "utf8"));
    const keys = await site.etcd.ctl(
      "get",
      "--prefix",
      `kiseki/${cluster}/~revoked/`,
      "--limit",
      "1",
      "--command-timeout",
      "1m",
      "-w",
      "json",
    );
    // With the key that orders them, and the cutoff of --all.
    expect(JSON.parse(keys).count).toBe(GRANTS + 4);
  },
  TIMEOUT_MS,
);
