/** The node's weekly scrub finds corrupt metadata records that no client reads. test/recovery/fsck.test.ts covers corrupt chunks. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { sh, snapshot } from "../snapshots/support.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { wholeLines } from "../support/live-files.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { corruptInlineFile, INLINE_BYTES, openBehindSums, shardFile } from "../support/node/corrupt-shard.ts";

afterAll(cleanUp);

const DAY_MS = 86_400_000;
/** Enough for several of the scrubber's batches of 64 records. */
const FILES = 150;
const ROUND_ENDED = "scrubbed: all chunks and records were read";

/** Flips a bit in the first, the middle and the last record of a namespace. Returns them as the log names them. */
function corruptRecords(node: TestNode, namespace: string): string[] {
  using db = openBehindSums(shardFile(node, namespace));
  const rows = db.query<{ key: Uint8Array; value: Uint8Array }, []>("SELECT key, value FROM records ORDER BY key").all();
  expect(rows.length).toBeGreaterThan(2 * FILES);
  const victims = rows.filter((_, i) => i === 0 || i === rows.length >> 1 || i === rows.length - 1);
  return victims.map(({ key, value }) => {
    const flipped = value.map((byte, i) => (i === 0 ? byte ^ 1 : byte));
    db.query("UPDATE records SET value = ? WHERE key = ?").run(flipped, key);
    return `t/${namespace} ${key.toHex()} (inode ${inodeOfKey(key)})`;
  });
}

function loggedAsCorrupt(node: TestNode): string[] {
  return wholeLines(node.log())
    .filter((line) => line.includes("a metadata record fails its checksum"))
    .map((line) => JSON.parse(line))
    .map(({ tenant, namespace, record }) => `${tenant}/${namespace} ${record}`);
}

test("[CHECK-2] a week after its last scrub, a node logs exactly the corrupt records of every namespace", async () => {
  const node = await TestNode.start();
  await runOk(KISEKI, ["namespace", "create", "second", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  for (const namespace of ["default", "second"]) {
    const mount = await TestMount.mount(node, { namespace });
    await runOk("bash", ["-c", `touch {1..${FILES}}`], { cwd: mount.path });
    await mount.unmount();
  }
  await node.stop();
  const corrupt = [...corruptRecords(node, "default"), ...corruptRecords(node, "second")];
  const statePath = join(node.dataDir, "scrub.json");
  const lastRound = new Date(Date.now() - 7 * DAY_MS).toISOString();
  const progress = { tenantsDone: ["t"], partsDone: 0, chunks: 0, bytes: 0, damagedChunks: 0 };
  writeFileSync(statePath, JSON.stringify({ begunAt: lastRound, endedAt: lastRound, ...progress }));
  const logStart = node.log().length;

  await node.restart();
  await until(() => node.log().includes(ROUND_ENDED, logStart), "the scrub to end");
  expect(loggedAsCorrupt(node).sort()).toEqual(corrupt.sort());
  expect(Date.parse(JSON.parse(readFileSync(statePath, "utf8")).begunAt)).toBeGreaterThan(Date.now() - DAY_MS);
  await node.stop();
});

test("[CHECK-1, CHECK-2] the scrub and fsck report what only a snapshot has lost, until it is deleted; a corrupt database stops neither", async () => {
  const node = await TestNode.start();
  const connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "broken", ...connection]);
  const broken = await TestMount.mount(node, { namespace: "broken" });
  await sh(broken, "touch f");
  await broken.unmount();
  let mount = await TestMount.mount(node);
  await sh(mount, `head -c ${INLINE_BYTES} /dev/urandom > small; for f in one two; do head -c 300000 /dev/urandom > $f; done`);
  await snapshot("create", mount, "v1");
  await sh(mount, "rm small one two");
  await mount.unmount();
  await node.stop();
  corruptInlineFile(node, "history");
  const [missing, flipped] = (await runOk("find", [join(node.dataDir, "tenants/t/chunks"), "-type", "f", "-size", "+100k"])).split("\n");
  rmSync(missing);
  writeFileSync(flipped, readFileSync(flipped).fill(0, 100, 200));
  // The third page is the root of the table of records. The second is the page map for shrinking.
  writeFileSync(shardFile(node, "broken"), readFileSync(shardFile(node, "broken")).fill(0xff, 8_192, 12_288));
  rmSync(join(node.dataDir, "scrub.json"), { force: true });
  const [logStart, port] = [node.log().length, await freePort()];

  await node.restart("SIGTERM", ["--http", String(port)]);
  await until(() => node.log().includes(ROUND_ENDED, logStart), "the scrub to end");
  expect([loggedAsCorrupt(node).length, node.log().includes("a metadata database is corrupt")]).toEqual([1, true]);
  const metrics = await scrape(port);
  expect(["kiseki_node_corrupt_namespaces", "kiseki_node_damaged_chunks"].map((name) => sampleOf(metrics, name))).toEqual([2, 2]);
  await node.restart();
  const status = () => run(KISEKI, ["status", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki"), "--json"]);
  const [fsck, chunks] = [
    "metadata is corrupt: see the node's log, and run kiseki fsck on",
    "chunks are corrupt or missing: run kiseki fsck --data for tenant t",
  ];
  const remedy = "restore it from a backup, or stop the node and run: kiseki serve --repair";
  // The restarted node names the file once it has read the page again.
  expect(JSON.parse((await status()).stdout).problems).toBeOneOf([
    [`${fsck} t/broken, t/default`, chunks],
    [`metadata is corrupt: t/broken: ${shardFile(node, "broken")}: page 3 fails its checksum; ${remedy}`, `${fsck} t/default`, chunks],
  ]);

  mount = await TestMount.mount(node);
  const found = await run(KISEKI, ["fsck", mount.path, "--data"]);
  const paths = found.stdout.split("\n").flatMap((line) => /^(\/.*?): /.exec(line)?.[1] ?? []);
  expect([found.status, paths.sort()]).toEqual([1, ["one", "small", "two"].map((name) => `${mount.path}/.kiseki/snapshots/v1/${name}`)]);
  expect(await runOk(KISEKI, ["fsck", mount.path, "--data", "--no-snapshots"])).toContain("all is well");
  await snapshot("delete", mount, "v1");
  await mount.unmount();
  await runOk(KISEKI, ["namespace", "delete", "broken", ...connection, "--keep", "0", "--force"]);
  await until(async () => (await status()).status === 0, "the findings to end");
  await node.stop();
});
