/** The faults that strike while processes record their calls. */
import { until } from "../../support/deadline.ts";
import { runOk, type TestMount, type TestNode } from "../../support/harness.ts";

export const FAULTS = ["node-restart", "node-kill", "mount-replace", "mount-kill"] as const;
export type Fault = (typeof FAULTS)[number];

/** Resolves when the node or the mount has its next process. */
export async function strike(fault: Fault, node: TestNode, mount: TestMount): Promise<void> {
  if (fault.startsWith("node")) return await node.restart(fault === "node-kill" ? "SIGKILL" : "SIGTERM");
  const { pid } = mount;
  if (fault === "mount-kill") process.kill(pid, "SIGKILL");
  else await runOk(node.binary, ["mount", "--replace", mount.path]);
  await until(() => ![pid, mount.supervisorPid].includes(mount.pid), "the mount's next process");
}
