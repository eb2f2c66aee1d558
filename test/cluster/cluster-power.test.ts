/** All etcd members lose power at once, and with it their unsynced writes. All nodes die at the same time. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { Driver } from "../random/driver.ts";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, TestMount, tempDirectory } from "../support/harness.ts";
import { FailingDisk } from "../support/node/disk.ts";

/** Three members preallocate 64 MB each for their logs. */
const DISK = "512M";
const WORK_MS = 2_000;
const GO_ON_S = 8;
const TIMEOUT_MS = 180_000;

afterAll(cleanUp);

test(
  "[CLUSTER-1] acknowledged writes survive a power failure of every etcd member",
  async () => {
    console.log(howToRepeat("cluster-power"));
    const disk = await FailingDisk.create(DISK);
    const cluster = await TestCluster.start({ etcd: { members: 3, syncs: true, directory: disk.path } });
    const mount = await TestMount.mount(cluster);
    const journal = join(tempDirectory("journal-"), "writer");
    const writer = new Driver("crasher.py");
    await writer.call("ready", []);
    const working = writer.call<{ error: string | null }>("work", [mount.path, "writer", journal, SEED, 0, WORK_MS / 1_000 + GO_ON_S]);
    working.catch(() => undefined);
    await Bun.sleep(WORK_MS + new Chance(SEED).below(500));
    await disk.losePower(async () => {
      await Promise.all([
        ...cluster.etcd.urls.map((url) => cluster.etcd.kill(url)),
        ...[...cluster.nodes.values()].map((node) => node.kill()),
      ]);
    });
    for (const url of cluster.etcd.urls) cluster.etcd.startMember(url);
    // A node that finds no etcd exits.
    await until(async () => (await cluster.report()) !== null, "etcd to respond");
    await Promise.all([...cluster.nodes.values()].map((node) => node.restart()));
    expect((await working).error).toBeNull();
    const verified = await writer.call<{ wrong: string[]; counts: { fsync: number; close: number } }>("verify", [
      mount.path,
      "writer",
      journal,
    ]);
    expect(verified.wrong).toEqual([]);
    expect(verified.counts.fsync).toBeGreaterThan(0);
    await cluster.untilHealthy();
    await mount.unmount();
    // The disk is unmounted after them.
    for (const node of cluster.nodes.values()) await node.stop();
    for (const url of cluster.etcd.urls) await cluster.etcd.kill(url);
  },
  TIMEOUT_MS,
);
