/** The options of `kiseki csi node` that concern its sockets and the survival of its mounts. */
import { resolve } from "node:path";
import type { Command } from "commander";
import { parseSeconds } from "#common/config/syntax/units.ts";
import { usageError } from "#common/process/failure.ts";
import type { SurvivalSettings } from "#csi/holder/survival.ts";

/** The largest stop timeout is longer than any grace period of a pod, and within the range of a timer. */
const STOP_TIMEOUT_MAX_MS = 86_400_000;

export interface SurvivalOptions {
  readonly kubeletDir: string;
  readonly holder?: string;
  readonly stopTimeout: string;
  readonly readyFile?: string;
}

export function addSurvivalOptions(command: Command): Command {
  return command
    .option("--kubelet-dir <dir>", "the kubelet's root directory, at the same path as on the host", "/var/lib/kubelet")
    .option("--holder <file>", "socket of kiseki csi holder; without it, mounts fail when this container is killed")
    .option(
      "--stop-timeout <seconds>",
      "after SIGTERM, how long to wait until the mounts are unmounted or taken over by another plugin",
      "100",
    )
    .option("--ready-file <file>", "file to create once the plugin is registered and has taken over all mounts, for a readiness probe");
}

/** @throws CommandError */
export function survivalSettings({ kubeletDir, holder, stopTimeout, readyFile }: SurvivalOptions): SurvivalSettings {
  const stopTimeoutMs = parseSeconds(stopTimeout);
  if (stopTimeoutMs === null || stopTimeoutMs > STOP_TIMEOUT_MAX_MS)
    throw usageError(`--stop-timeout ${stopTimeout}: expected a time of at most a day, such as 100 or 10m`);
  return {
    kubeletDirectory: resolve(kubeletDir),
    holderSocket: holder === undefined ? null : resolve(holder),
    stopTimeoutMs,
    readyFile: readyFile ?? null,
  };
}
