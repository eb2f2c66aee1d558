/** Missing metadata stops sweeps and backups. Deleting most of the data on purpose does not. */
import { afterAll, expect, test } from "bun:test";
import { readdirSync, rmSync, truncateSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { shardFile } from "../support/node/corrupt-shard.ts";
import { inMount, refused, writeFiles } from "./site.ts";

afterAll(cleanUp);

/** More than a crash is expected to leave behind. */
const MANY = 30;

function chunkFiles({ dataDir }: TestNode): string[] {
  const entries = readdirSync(join(dataDir, "tenants/t/chunks"), { recursive: true, withFileTypes: true });
  return entries.filter((entry) => entry.isFile()).map(({ parentPath, name }) => join(parentPath, name));
}

test("[BACKUP-7] a sweep that would delete the chunks of a missing namespace stops and reports it; gc --force continues", async () => {
  const port = await freePort();
  await using node = await TestNode.start({ args: ["--http", `${port}`] });
  const credentials = await node.credentials("t");
  const connection = ["--data-addr", node.addr, "--credentials", credentials];
  await runOk(KISEKI, ["namespace", "create", "lost", ...connection]);
  await inMount(node.addr, credentials, writeFiles("f", 2));
  await inMount(node.addr, credentials, writeFiles("g", MANY), "lost");
  await node.stop();
  rmSync(join(node.dataDir, "tenants/t/namespaces/lost"), { recursive: true });
  await runOk("touch", ["-d", "2 hours ago", ...chunkFiles(node)]);

  const stopped = refused(`a sweep has stopped: ${MANY} of ${MANY + 2} chunks of tenant t are unknown to its metadata`);
  expect(await run(KISEKI, ["gc", "--data-dir", node.dataDir])).toMatchObject(stopped);
  await node.restart();
  expect(await run(KISEKI, ["gc", ...connection])).toMatchObject(stopped);
  expect(await run(KISEKI, ["gc", ...connection, "--force"])).toMatchObject({ status: 2 });
  expect(await run(KISEKI, ["status", ...connection])).toMatchObject({ status: 1, stdout: expect.stringContaining("a sweep has stopped") });
  const stoppedSweeps = async () => sampleOf(await scrape(port), "kiseki_node_stopped_sweeps");
  expect([await stoppedSweeps(), chunkFiles(node).length]).toEqual([1, MANY + 2]);

  expect(await runOk(KISEKI, ["gc", "--data-dir", node.dataDir, "--force"])).toStartWith(`t: freed ${MANY} chunks`);
  expect([await stoppedSweeps(), chunkFiles(node).length]).toEqual([0, 2]);
});

test("[SPACE-17] gc and status fail while the store lacks referenced chunks, and gc still frees the others", async () => {
  const port = await freePort();
  await using node = await TestNode.start({ args: ["--gc-grace", "1h", "--http", `${port}`] });
  const credentials = await node.credentials("t");
  const connection = ["--data-addr", node.addr, "--credentials", credentials];
  await inMount(node.addr, credentials, writeFiles("f", 3));
  const [lost] = chunkFiles(node);
  const aside = join(tempDirectory("aside-"), "chunk");
  await inMount(node.addr, credentials, `${writeFiles("g", 2)}; sync g*; rm g*`);
  allowWarnings("a stored chunk is corrupt or missing");
  await runOk("mv", [lost, aside]);
  const failed = refused("the store has lost 1 chunk of tenant t");
  await until(async () => {
    expect(await run(KISEKI, ["gc", ...connection])).toMatchObject(failed);
    return chunkFiles(node).length === 2;
  }, "the removed files' chunks to go");
  expect(sampleOf(await scrape(port), "kiseki_node_damaged_chunks")).toBe(1);
  await node.stop();
  expect(await run(KISEKI, ["gc", "--data-dir", node.dataDir])).toMatchObject(failed);
  await node.restart();
  expect(await run(KISEKI, ["status", ...connection])).toMatchObject({ status: 1, stdout: expect.stringContaining("corrupt or missing") });
  await runOk("mv", [aside, lost]);
  await runOk(KISEKI, ["gc", ...connection]);
  await runOk(KISEKI, ["status", ...connection]);
});

test("[BACKUP-7] rm -rf and the deletion of a namespace free nearly all chunks unattended", async () => {
  await using node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  const credentials = await node.credentials("t");
  const connection = ["--data-addr", node.addr, "--credentials", credentials];
  await inMount(node.addr, credentials, `${writeFiles("kept", 1)}; ${writeFiles("f", MANY)}; rm f*`);
  await runOk(KISEKI, ["gc", ...connection]);
  await until(() => chunkFiles(node).length === 1, "the removed files' chunks to go");
  await runOk(KISEKI, ["namespace", "create", "large", ...connection]);
  await inMount(node.addr, credentials, writeFiles("g", MANY), "large");
  await runOk(KISEKI, ["namespace", "delete", "large", "--force", "--keep", "0", ...connection]);
  await until(() => chunkFiles(node).length === 1, "the deleted namespace's chunks to go");
});

test("chunks that are kept for a mount from before a restart do not stop a sweep", async () => {
  await using node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  await using mount = await TestMount.mount(node);
  await runOk("bash", ["-ec", writeFiles("f", MANY)], { cwd: mount.path });
  await node.restart();
  await runOk("bash", ["-ec", "rm f*; sync ."], { cwd: mount.path });
  await mount.unmount();
  const swept = await run(KISEKI, ["gc", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  expect([swept, chunkFiles(node).length]).toMatchObject([{ status: 0, stderr: "" }, MANY]);
});

test("[BACKUP-8] a backup that lacks a tenant fails and prunes nothing; one with corruption keeps the last intact backup", async () => {
  await using node = await TestNode.start();
  await inMount(node.addr, await node.credentials("t"), writeFiles("f", 1));
  const to = tempDirectory("backups-");
  const backUp = (...more: string[]) => run(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to, "--keep", "1", ...more]);
  const points = () => readdirSync(join(to, "points"));
  await backUp();
  const [intact = ""] = points();
  await inMount(node.addr, await node.credentials("t"), writeFiles("g", 1));
  await node.stop();
  for (const chunk of chunkFiles(node)) rmSync(chunk);
  expect(await backUp()).toMatchObject(refused("is missing"));
  const both = points();
  expect(both.toSorted()).toEqual([intact, expect.any(String)]);

  rmSync(join(node.dataDir, "tenants/t"), { recursive: true });
  expect(await backUp()).toMatchObject(refused("has no namespace now; nothing was written or pruned"));
  expect(points()).toEqual(both);
  expect(await backUp("--force")).toMatchObject({ status: 0 });
  expect(points()).toHaveLength(1);
});

test.each([
  ["emptied", truncateSync],
  ["deleted", rmSync],
])("[SPACE-14] a namespace whose database was %s keeps its chunks, until it is deleted", async (_, lose) => {
  await using node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  const credentials = await node.credentials("t");
  const connection = ["--data-addr", node.addr, "--credentials", credentials];
  await runOk(KISEKI, ["namespace", "create", "lost", ...connection]);
  await inMount(node.addr, credentials, writeFiles("g", 3), "lost");
  await node.stop();
  lose(shardFile(node, "lost"));
  await runOk("touch", ["-d", "2 hours ago", ...chunkFiles(node)]);
  expect(await run(KISEKI, ["gc", "--data-dir", node.dataDir])).toMatchObject(refused("is empty or missing"));
  await node.restart();
  expect(await run(KISEKI, ["gc", ...connection])).toMatchObject({ status: 1 });
  expect(await run(KISEKI, ["status", ...connection])).toMatchObject({ status: 1, stdout: expect.stringContaining("metadata is corrupt") });
  expect(chunkFiles(node)).toHaveLength(3);
  await runOk(KISEKI, ["namespace", "delete", "lost", "--force", "--keep", "0", ...connection]);
  await runOk(KISEKI, ["gc", ...connection]);
  await until(() => chunkFiles(node).length === 0, "the deleted namespace's chunks to go");
});

test("[SPACE-14] pruning deletes no chunk of a backup whose list of chunks is cut short", async () => {
  await using node = await TestNode.start();
  const [credentials, to] = [await node.credentials("t"), tempDirectory("backups-")];
  const backUp = () => runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to, "--keep", "2"]);
  await inMount(node.addr, credentials, writeFiles("f", 3));
  await backUp();
  await backUp();
  truncateSync(join(to, "points", readdirSync(join(to, "points")).sort()[1], "tenants/t/chunks.ids"), 32);
  await inMount(node.addr, credentials, "rm f*");
  await backUp();
  expect([...new Bun.Glob("chunks/t/*/*").scanSync(to)]).toHaveLength(3);
});
