/** `kiseki mount --replace --all`: live upgrade of every mount on this machine, one at a time. A package upgrade runs it. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { ExitStatus, type Failure, reportFailure } from "#common/process/failure.ts";
import { passedDeviceOf } from "#common/process/lifecycle/passed-device.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { VERSION } from "#common/version.ts";
import { isDead, ownOriginalMountpoints } from "../shared/mounts/find-mount.ts";
import type { Asked } from "./replace.ts";
import { replaceMount } from "./run.ts";

/** The upgrade of the mounts may restart a local node, so an unreachable node is retried. All mounts share this timeout. */
const NODE_TIMEOUT_MS = 30_000;
const NODE_RETRY_MS = 500;

/** A mount that cannot be replaced keeps running, and the reason is printed. Finding no mounts is not a failure. */
export async function replaceAll(asked: Asked): Promise<void> {
  const stop = untilStopped();
  const nodeDeadline = performance.now() + NODE_TIMEOUT_MS;
  let found = 0;
  for (const mountpoint of ownOriginalMountpoints()) {
    if (passedDeviceOf(mountpoint) !== null || (await isDead(mountpoint))) continue;
    found++;
    const failure = await tryToReplace(mountpoint, asked, stop, nodeDeadline);
    if (failure === null) {
      process.stdout.write(`kiseki: ${printable(mountpoint)}: upgraded, a new process of kiseki ${VERSION} serves it\n`);
      continue;
    }
    const why = failure.message.replace(`${mountpoint}: `, "");
    const message = `${mountpoint}: not upgraded, the old process still serves it: ${why}; to try again: kiseki mount --replace ${mountpoint}`;
    reportFailure({ ...failure, message });
    process.exitCode = ExitStatus.failure;
    if (stop.aborted) return;
  }
  if (found === 0) process.stdout.write("kiseki: no running mount to upgrade\n");
}

/** Returns the failure, or null if the handover succeeded. */
async function tryToReplace(mountpoint: string, asked: Asked, stop: AbortSignal, nodeDeadline: number): Promise<Failure | null> {
  for (;;) {
    try {
      await replaceMount(mountpoint, asked, stop);
      return null;
    } catch (error) {
      const failure = failureOf(error);
      if (failure.exitStatus !== ExitStatus.unreachable || performance.now() > nodeDeadline || stop.aborted) return failure;
      await Bun.sleep(NODE_RETRY_MS);
    }
  }
}
