/** kiseki as a user runs it: in the background, without a terminal. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { configuredMountOptions } from "./configuration.ts";
import { killClient } from "./mount/mount-processes.ts";
import { isMounted } from "./mount/test-mount.ts";
import type { TestNode } from "./node/test-node.ts";
import { KISEKI, onCleanUp, tempDirectory } from "./resources.ts";
import { type RunOptions, type RunResult, run } from "./run.ts";

/** Runs kiseki without a terminal. Otherwise /dev/tty would be the terminal of the test run. */
export async function kiseki(args: readonly string[], options: RunOptions = {}): Promise<RunResult> {
  return await run("setsid", ["--wait", KISEKI, ...args], options);
}

/** The long options that a mount of this node's tenant needs. */
export async function mountArguments(node: TestNode, tenant = "t"): Promise<string[]> {
  return ["--data-addr", node.addr, "--tenant", tenant, "--credentials", await node.credentials(tenant)];
}

/** The arguments of a job's mount in the suite's configuration, as a TestMount has them. */
export async function jobArguments(node: TestNode, namespace = "default"): Promise<string[]> {
  const access = ["--data-addr", node.addr, "--tenant", "t", "--credentials", await node.jobCredentials("t", namespace)];
  return [...access, "--namespace", namespace, ...configuredMountOptions()];
}

/**
 * A cache_dir for one mount. A test that kills a mount needs it: a mount that starts in a shared cache_dir scrubs the dead pools there, and
 * detaches their mounts.
 */
export function ownCacheArguments(): string[] {
  return ["--cache-dir", join(tempDirectory("cache-"), "cache")];
}

/** Creates an empty mountpoint. When the test file ends, any mount on it is removed and its process is stopped. */
export function mountpoint(): string {
  const path = join(tempDirectory("point-"), "mnt");
  mkdirSync(path);
  const endNow = () => {
    killClient(path);
    for (let i = 0; i < 4 && isMounted(path); i++) Bun.spawnSync(["umount", "-l", path], { stdio: ["ignore", "ignore", "ignore"] });
  };
  onCleanUp({ end: endNow, endNow });
  return path;
}
