/** Mounts outlive the pods and containers that run them. One writer goes through all of these cases. */
import { expect } from "bun:test";
import { VERSION } from "#common/version.ts";
import { eventually } from "../cluster/wait.ts";
import { runSection } from "../page.ts";
import { buildRelease, provideRelease } from "../release.ts";
import { cluster, clusterTest, driverPods, driverSettled, inDriver, TIMEOUT } from "../site.ts";
import { Writer } from "../writer.ts";

const NEXT_VERSION = VERSION.replace(/\d+$/, (patch) => String(Number(patch) + 1));

async function podOnNode1(component: "plugin" | "holder"): Promise<string> {
  const pods = await driverPods(component, "node1");
  expect(pods).toHaveLength(1);
  return pods[0] ?? "";
}

/** The id of a pod's container, once that is ready. */
async function containerOf(pod: string): Promise<string> {
  const status = JSON.parse(await inDriver("get", pod, "--output=jsonpath={.status.containerStatuses[0]}"));
  expect(status.ready).toBe(true);
  return status.containerID.replace("containerd://", "");
}

/** Runs a script for each mount process and supervisor of node1, with its /proc directory as $process. */
function forMountProcesses(script: string): Promise<string> {
  return cluster.workers.node1.shell(`for pid in $(pgrep -f 'kiseki mount-(process|keeper) '); do process=/proc/$pid; ${script}; done`);
}

/** On cgroup v2, a mount in another container's group would die with it. v1 would hide that, so this reads the line of v2. */
async function expectMountsInPlugin(): Promise<void> {
  const container = await eventually("a ready plugin", async () => await containerOf(await podOnNode1("plugin")));
  const groups = (await forMountProcesses("grep ^0:: $process/cgroup")).split("\n");
  expect(groups.length).toBeGreaterThanOrEqual(2);
  expect(groups.filter((group) => !group.endsWith(container))).toEqual([]);
}

/** Kills every process of the container at once, as the OOM killer does on cgroup v2, and waits for the next container. */
async function killContainer(component: "plugin" | "holder"): Promise<void> {
  const pod = await podOnNode1(component);
  const container = await containerOf(pod);
  await cluster.workers.node1.ok(["ctr", "--namespace=k8s.io", "tasks", "kill", "--all", "--signal=SIGKILL", container]);
  await eventually(`a new ${component}`, async () => expect(await containerOf(pod)).not.toBe(container));
}

export function survivalCases(): void {
  const writer = new Writer("survivor");
  const survives = (title: string, disturb: () => Promise<unknown>): void =>
    clusterTest(`[HOLDER-4] a writer keeps its open file and its locks through ${title}`, async () => {
      await disturb();
      await driverSettled();
      await expectMountsInPlugin();
      await writer.expectUndisturbed();
    });

  survives("a rolling update", async () => {
    await writer.start();
    const before = await podOnNode1("plugin");
    await inDriver("rollout", "restart", "daemonset");
    await inDriver("wait", "--for=delete", TIMEOUT, before);
  });
  survives("the deletion of the plugin's pod", async () => await inDriver("delete", TIMEOUT, await podOnNode1("plugin")));
  survives("SIGKILL of the plugin's container", () => killContainer("plugin"));
  survives("SIGKILL of the holder's container", () => killContainer("holder"));
  survives("a forced deletion of the plugin's pod", async () => {
    await inDriver("delete", "--force", "--grace-period=0", await podOnNode1("plugin"));
  });

  survives("an upgrade to another build, which keeps the keys and certificates", async () => {
    const keys = (): Promise<string> =>
      inDriver(
        "get",
        "secret/kiseki-credentials",
        "secret/kiseki-controller",
        "secret/kiseki-storage",
        "--output=jsonpath={.items[*].data}",
      );
    const versions = async (): Promise<Set<string>> =>
      new Set(
        (await forMountProcesses("$process/exe --version")).match(/\d+\.\d+\.\d+/g)?.filter((it) => [VERSION, NEXT_VERSION].includes(it)),
      );
    const before = await keys();
    expect(await versions()).toEqual(new Set([VERSION]));
    await provideRelease(cluster.shared, await buildRelease(NEXT_VERSION));
    for (const worker of Object.values(cluster.workers)) await runSection(worker, "Install", { version: NEXT_VERSION });
    await runSection(cluster.control, "Upgrade");
    await driverSettled();
    expect(await versions()).toEqual(new Set([NEXT_VERSION]));
    expect(await inDriver("exec", "kiseki-storage-0", "--", "kiseki", "--version")).toContain(NEXT_VERSION);
    expect(await keys()).toBe(before);
  });

  clusterTest("another machine then reads every one of those writes", () => writer.expectCompleteFile());
}
