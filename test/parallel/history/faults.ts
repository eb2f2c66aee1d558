/** The faults that strike while processes record their calls. */

import { LEASE_MS } from "#common/protocol/limits.ts";
import type { Account } from "../../support/account.ts";
import { until } from "../../support/deadline.ts";
import type { TestNode } from "../../support/harness.ts";
import type { JobMount } from "../../support/mount/kinds.ts";

export const FAULTS = ["node-restart", "node-kill", "mount-replace", "mount-kill"] as const;
/** A pause costs the mount its ranges, so only the mix "slots" survives it. A failover needs Site.startOnCluster(). */
export type Fault = (typeof FAULTS)[number] | "mount-pause" | "node-failover";

/** The other mounts get two seconds without the paused one. */
const PAUSE_MS = LEASE_MS + 2_000;

/** Resolves when the node or the mount runs again, or after a failover when its node is dead. */
export async function strike(fault: Fault, node: TestNode, mount: JobMount): Promise<void> {
  if (fault === "node-failover") return await node.kill();
  if (fault.startsWith("node")) return await node.restart(fault === "node-kill" ? "SIGKILL" : "SIGTERM");
  const { pid } = mount;
  if (fault === "mount-pause") {
    process.kill(pid, "SIGSTOP");
    await Bun.sleep(PAUSE_MS);
    return void process.kill(pid, "SIGCONT");
  }
  if (fault === "mount-kill") process.kill(pid, "SIGKILL");
  else await mount.kiseki("mount", "--replace", mount.path);
  await until(() => ![pid, undefined].includes(mount.pid), "the mount's next process");
}

/** Resolves when each mount has made a change that needs the node. */
export async function untilRecovered(account: Account, mounts: readonly JobMount[]): Promise<void> {
  await Promise.all(mounts.map(({ path }) => account.runOk("sh", "-ec", 'sync "$(mktemp -p "$0")"', path)));
}
