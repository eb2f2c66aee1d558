/** The drain of node1, which has the storage node. */
import { expect } from "bun:test";
import { eventually } from "../cluster/wait.ts";
import { claim, pod } from "../objects.ts";
import { runSection } from "../page.ts";
import { cluster, clusterTest, driverSettled, inDriver, inPod, remove, start } from "../site.ts";

/** A drain refuses pods that nothing owns. */
function job(name: string, command: readonly string[]): object {
  const { spec } = pod(name, name, { command, securityContext: { fsGroup: 2000 } }) as { spec: object };
  return { apiVersion: "batch/v1", kind: "Job", metadata: { name }, spec: { backoffLimit: 0, template: { spec } } };
}

export function drainCases(): void {
  clusterTest("[POD-6] the storage node's machine can be drained under a writer and an idle pod, and every write is stored", async () => {
    const storagePod = (): Promise<string> => inDriver("get", "pod/kiseki-storage-0", "--output=jsonpath={.metadata.uid}");
    const jobs = [job("busy", ["locker", "write", "/data/numbers"]), job("idle", ["sh", "-c", "echo 1; sleep inf"])];
    await start(claim("busy", "1Gi"), claim("idle", "1Gi"), ...jobs, pod("bystander", "busy", { on: "node2" }));
    const lastLineOf = async (name: string): Promise<number> => Number(await cluster.kubectl("logs", "--tail=1", `job/${name}`));
    for (const name of ["busy", "idle"]) await eventually(name, async () => expect(await lastLineOf(name)).toBeGreaterThan(0));
    const [before, written] = [await storagePod(), await lastLineOf("busy")];

    await runSection(cluster.control, "Drain a machine");
    expect(await cluster.kubectl("get", "pods", "--output=name")).toBe("pod/bystander");
    expect(await storagePod()).not.toBe(before);
    const lines = (await inPod("bystander", "cat /data/numbers")).split("\n");
    expect(lines.length).toBeGreaterThanOrEqual(written);
    expect(lines).toEqual(lines.map((_, index) => String(index + 1)));
    await driverSettled();
    await remove("pod/bystander", "job/busy", "job/idle", "pvc/busy", "pvc/idle");
  });
}
