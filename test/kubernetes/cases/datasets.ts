/** Volumes from snapshots. */
import { expect } from "bun:test";
import { eventually } from "../cluster/wait.ts";
import { claim, pod } from "../objects.ts";
import { runSection } from "../page.ts";
import {
  asAdministrator,
  cluster,
  clusterTest,
  driverSettled,
  eventsOf,
  field,
  inPod,
  remove,
  setValues,
  start,
  volumeOf,
} from "../site.ts";

const SUMS = "sha256sum train/*";
const KEPT = "/var/cache/kiseki-csi/kept";

export function datasetCases(): void {
  clusterTest("a training job reads a snapshot that was staged before it started, with events and without a copy", async () => {
    const { node1 } = cluster.workers;
    const sums = await node1.shell(`mkdir train; for i in $(seq 20); do head -c \${i}00K /dev/urandom >train/$i; done; ${SUMS}`);
    await runSection(node1, "A dataset for a training job");
    const job = await cluster.kubectl("get", "pods", "--selector=job-name=train", "--output=jsonpath={.items[0].metadata.name}");
    await eventually("the staging's events", async () => expect(await eventsOf(job)).toMatch(/^Staged: .*\/train/m));
    const volume = await volumeOf("dataset");
    expect(await field(`pv/${volume}`, ".spec.csi.volumeHandle")).toStartWith("datasets@v1");
    expect(await asAdministrator("kiseki namespace list")).not.toContain(volume);

    await start(pod("results", "results"), pod("reader", "dataset"));
    expect((await inPod("results", "cat /data/sums")).replaceAll("/data/", "")).toBe(sums);
    expect(await inPod("reader", "! touch /data/new 2>&1")).toContain("Read-only file system");
    await remove("job/train", "pod/results");
  });

  clusterTest("a writable volume from a snapshot is a copy, whose changes leave the snapshot alone", async () => {
    const sums = await cluster.control.shell(SUMS);
    const copy = claim("copy", "1Gi", { storageClassName: "datasets" }, { "kiseki.csi/snapshot": "datasets@v1" });
    await start(copy, pod("editor", "copy", { on: "node2" }));
    expect(await inPod("editor", `cd /data; ${SUMS}; echo changed >train/1; rm train/2`)).toBe(sums);
    expect(await inPod("reader", `cd /data; ${SUMS}`)).toBe(sums);
    await remove("pod/editor", "pod/reader");
  });

  clusterTest("a claim cannot name a snapshot that its class does not offer", async () => {
    await cluster.apply(claim("forbidden", "1Gi", { accessModes: ["ReadOnlyMany"] }, { "kiseki.csi/snapshot": "datasets@v1" }));
    await eventually("the refusal", async () => expect(await eventsOf("forbidden")).toMatch(/^ProvisioningFailed: .*datasets/m));
    expect(await field("pvc/forbidden", ".status.phase")).toBe("Pending");
    await remove("pvc/forbidden");
  });

  clusterTest("[POD-14] a machine keeps a staged dataset for a later pod", async () => {
    const { node2 } = cluster.workers;
    const sums = await cluster.control.shell(SUMS);
    await runSection(cluster.control, "Fetch a dataset once for all pods");
    await driverSettled();
    const pools: string[] = [];
    for (const name of ["first", "later"]) {
      await start(pod(name, "dataset", { on: "node2" }));
      expect(await inPod(name, `cd /data; ${SUMS}`)).toBe(sums);
      await remove(`pod/${name}`);
      await eventually("the unmount", async () => expect(await node2.shell("cat /proc/mounts")).not.toContain("datasets"));
      pools.push(await node2.shell(`ls ${KEPT}/*/kept.json`));
    }
    expect(pools).toEqual([expect.stringMatching(/^\S+\s*$/), pools[0]]);
    await setValues("plugin.cacheShared=false");
    await node2.shell(`rm -r ${KEPT}`);
  });
}
