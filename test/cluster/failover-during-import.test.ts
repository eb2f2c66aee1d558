/**
 * Failovers while two projects import small files, with 30 ms to etcd. Their entries have many parts, which travel in parallel, so a kill
 * leaves some in etcd. Each node follows and takes over the other's log, also when one is of the last release.
 */
import { afterEach, expect, test } from "bun:test";
import { mkdir, open, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { releaseBinary } from "../support/releases.ts";

const PROJECTS = ["one", "two"];
/** Small enough to be stored in the file's record. */
const FILE_BYTES = 30_000;
const FILES_PER_SYNC = 40;
const KILLS = IS_LONG ? 4 : 2;

afterEach(cleanUp);

const contentOf = (project: string, number: number): Buffer => Buffer.alloc(FILE_BYTES, `${project} ${number} `);

/** Writes files until `isOver`, and counts those that are durable. */
async function runImport(root: string, project: string, synced: Map<string, number>, isOver: () => boolean): Promise<void> {
  await mkdir(join(root, "in"));
  for (let count = 0; !isOver(); synced.set(project, count)) {
    for (let i = 0; i < FILES_PER_SYNC; i++, count++) await writeFile(join(root, "in", String(count)), contentOf(project, count));
    await using last = await open(join(root, "in", String(count - 1)));
    await last.sync();
  }
}

test.each(["the last release", ...(IS_LONG ? ["this release"] : [])])(
  "[CLUSTER-1, CLUSTER-2] failovers to and from a node of %s end during an import, and keep every synced file",
  async (release) => {
    const binary = release === "this release" ? KISEKI : await releaseBinary();
    const cluster = await TestCluster.start({
      names: ["a"],
      binary,
      etcd: { roundTripMs: 30 },
      init: ["--replicas", "2", "--lease", "3s"],
    });
    const site = ["--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")];
    for (const project of PROJECTS) await runOk(KISEKI, ["namespace", "create", project, ...site]);
    await cluster.add("b", undefined, KISEKI);
    await cluster.untilHealthy();
    const mountAll = () => Promise.all(PROJECTS.map((project) => TestMount.mount(cluster, { namespace: project })));
    const mounts = await mountAll();

    const synced = new Map(PROJECTS.map((project) => [project, 0]));
    let isOver = false;
    const imports = Promise.all(PROJECTS.map((project, i) => runImport(mounts[i].path, project, synced, () => isOver)));
    const untilImported = async (): Promise<void> => {
      const before = new Map(synced);
      const goesOn = () => [...synced].every(([project, count]) => count >= (before.get(project) ?? 0) + 3 * FILES_PER_SYNC);
      await Promise.race([imports, until(goesOn, "the imports to go on")]);
    };
    for (let kill = 0; kill < KILLS; kill++) {
      await untilImported();
      const owner = cluster.node(await cluster.owner());
      await owner.kill();
      await untilImported();
      await owner.restart();
      await cluster.untilHealthy();
    }
    isOver = true;
    await imports;

    for (const mount of mounts) await mount.unmount();
    const wrong: string[] = [];
    for (const [i, mount] of (await mountAll()).entries()) {
      const project = PROJECTS[i];
      for (let number = 0; number < (synced.get(project) ?? 0); number++)
        if (!contentOf(project, number).equals(await readFile(join(mount.path, "in", String(number))))) wrong.push(`${project}/${number}`);
      await mount.unmount();
    }
    expect(wrong).toEqual([]);
    for (const node of cluster.nodes.values()) expect(node.log()).not.toMatch(/can't follow|is corrupt|log jumps/);
  },
);
