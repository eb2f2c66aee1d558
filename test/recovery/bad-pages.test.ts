/** One seeded fault at a time in a database of a stopped node. No result is silently wrong, and garbage collection deletes no live chunk. */
import { afterEach, expect, test } from "bun:test";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { FAULTS, injectFault } from "#common/sqlite/testing/faults.ts";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG, longTest } from "../support/long.ts";
import { shardFile } from "../support/node/corrupt-shard.ts";

afterEach(cleanUp);

const INJECTIONS = IS_LONG ? 100 : 4;
const OWNER_INJECTIONS = 20;
const FILES = IS_LONG ? 300 : 60;
const TIMEOUT_MS = IS_LONG ? 3_600_000 : 300_000;
/** A file of this size has a chunk, and one of SMALL_BYTES lies in its record. */
const LARGE_BYTES = 33_000;
const SMALL_BYTES = 700;
const SERVE = ["--gc-grace", "1s", "--scrub-rate", "0"];

type Site = Pick<TestNode, "addr" | "credentials">;

async function kiseki(site: Site, ...args: string[]) {
  return await run(KISEKI, [...args, "--data-addr", site.addr, "--credentials", await site.credentials("t")]);
}

function filesIn(directory: string): Record<string, number> {
  return Object.fromEntries(readdirSync(directory).map((name) => [name, Bun.hash.crc32(readFileSync(join(directory, name)))]));
}

/** Writes, replaces and deletes files of `source`, and uploads them. */
async function change(site: Site, source: string, chance: Chance, count: number): Promise<void> {
  for (let i = 0; i < count; i++) {
    const path = join(source, `f${chance.below(FILES)}`);
    if (chance.below(8) === 0) rmSync(path, { force: true });
    else writeFileSync(path, Buffer.alloc(chance.pick([LARGE_BYTES, SMALL_BYTES]), `${chance.below(2 ** 30)};`));
  }
  expect(await kiseki(site, "sync", "--delete", "--trash-days", "0", `${source}/`, "kiseki://default/")).toMatchObject({ status: 0 });
}

/** @returns whether it had no error. Each file that arrived is right, and without an error all have arrived. */
async function download(site: Site, source: string, what: string): Promise<boolean> {
  const target = tempDirectory("download");
  const { status } = await kiseki(site, "sync", "kiseki://default/", `${target}/`);
  const [wanted, found] = [filesIn(source), filesIn(target)];
  expect(wanted, what).toMatchObject(found);
  if (status === 0) expect(found, what).toEqual(wanted);
  rmSync(target, { recursive: true });
  return status === 0;
}

/** Every fourth fault is in node.db. */
const databaseFor = (node: TestNode, injection: number): string => (injection % 4 === 3 ? join(node.dataDir, "node.db") : shardFile(node));
const contentsOf = (node: TestNode) => new Map([0, 3].map((i) => [databaseFor(node, i), readFileSync(databaseFor(node, i))]));

test(
  "[TRUST-11] a fault in a single node's database is found, gives no wrong result, and costs no chunk",
  async () => {
    declareFault();
    const [chance, source, image] = [new Chance(SEED), tempDirectory("source"), tempDirectory("image")];
    const node = await TestNode.start({ args: SERVE });
    await change(node, source, chance, FILES);
    await node.stop();
    const earlier = contentsOf(node);
    await node.restart();
    await change(node, source, chance, FILES / 3);
    await node.stop();
    // Garbage collection spares young chunks.
    await runOk("find", [join(node.dataDir, "tenants/t/chunks"), "-type", "f", "-exec", "touch", "-d", "yesterday", "{}", "+"]);
    const copy = (from: string, to: string) => runOk("rsync", ["-aI", "--delete", "--exclude=reserve-*", `${from}/`, `${to}/`]);
    await copy(node.dataDir, image);

    for (let i = 0; i < INJECTIONS; i++) {
      const [path, fault] = [databaseFor(node, i), FAULTS[i % FAULTS.length]];
      const what = `injection ${i}: ${fault} in ${path}; ${howToRepeat("bad-pages")}`;
      await copy(image, node.dataDir);
      injectFault(path, fault, chance, earlier.get(path) as Buffer);
      const isServing = await node.restart().then(
        () => true,
        () => false,
      );
      if (!isServing) {
        expect(node.log().trimEnd().split("\n").at(-1), what).toMatch(/node\.db.*kiseki serve --repair/);
        continue;
      }
      const isWhole = await download(node, source, what);
      await kiseki(node, "gc");
      await node.stop();
      if (!isWhole) expect(await run(KISEKI, ["serve", "--verify", "--data-dir", node.dataDir]), what).toMatchObject({ status: 1 });
      // With the intact metadata back, no chunk is missing.
      await runOk("rsync", ["-aI", "--delete", "--exclude=reserve-*", "--exclude=chunks", `${image}/`, `${node.dataDir}/`]);
      expect(await run(KISEKI, ["serve", "--verify", "--data-dir", node.dataDir]), what).toMatchObject({ status: 0 });
    }
  },
  TIMEOUT_MS,
);

longTest(
  "[TRUST-11, CLUSTER-9] after a fault in an owner's database, applications get right data, and the cluster heals",
  async () => {
    declareFault();
    const [chance, source] = [new Chance(SEED), tempDirectory("source")];
    const cluster = await TestCluster.start({ names: ["a", "b", "c"], init: ["--lease", "10s"] });
    await change(cluster, source, chance, FILES);
    for (let i = 0; i < OWNER_INJECTIONS; i++) {
      const node = cluster.node("a");
      await node.stop();
      const earlier = contentsOf(node);
      await node.restart();
      await change(cluster, source, chance, FILES / 10);
      await cluster.untilHealthy();
      for (const each of cluster.nodes.values()) await each.stop();
      const [path, fault] = [shardFile(node), FAULTS[i % FAULTS.length]];
      const what = `injection ${i}: ${fault} in ${path}; ${howToRepeat("--long bad-pages")}`;
      injectFault(path, fault, chance, earlier.get(path) as Buffer);
      for (const each of cluster.nodes.values()) await each.restart();
      await until(() => download(cluster, source, what), what);
      await change(cluster, source, chance, 3);
      await cluster.pinTenants();
      expect(await kiseki(cluster, "gc"), what).toMatchObject({ status: 0 });
      // The first run may tell a node of a bad page that no request has met.
      const verify = ["serve", "--verify", "--cluster", cluster.file, "--data-dir", cluster.node("b").dataDir];
      await until(async () => (await run(KISEKI, verify)).status === 0, what);
      await cluster.untilHealthy();
    }
  },
  TIMEOUT_MS,
);
