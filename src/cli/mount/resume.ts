/** `kiseki mount --resume`: a holder passes back the descriptors of a killed mount, and this process becomes its supervisor. */
import { fstatSync, readlinkSync } from "node:fs";
import { resolve } from "node:path";
import { DEVICE_FD, MEMORY_FD, MEMORY_NAME } from "#client/supervisor/descriptors.ts";
import { isAbandoned, isOver } from "#client/supervisor/memory-header.ts";
import { SupervisorProcess } from "#client/supervisor/supervisor-process.ts";
import { orDefault } from "#common/or-default.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { FUSE_RDEV } from "#common/process/lifecycle/passed-device.ts";

/** Exits when the mount ends or is replaced. The directory is not accessed: that would wait for this very mount. @throws CommandError */
export async function resumeKilledMount(mountpoint: string): Promise<void> {
  if (!hasDescriptors())
    throw usageError(
      `${mountpoint}: --resume needs the mount's FUSE device and memory, from its holder, as descriptors ${DEVICE_FD} and ${MEMORY_FD}`,
    );
  if (isOver(MEMORY_FD))
    throw new CommandError(ExitStatus.failure, `${mountpoint}: this mount has ended or was replaced; close its descriptors`);
  if (!isAbandoned(MEMORY_FD)) throw new CommandError(ExitStatus.failure, `${mountpoint}: its process or its supervisor still runs`);
  process.exitCode = await new SupervisorProcess(resolve(mountpoint), null).run(Promise.resolve());
}

function hasDescriptors(): boolean {
  return orDefault(
    false,
    () => fstatSync(DEVICE_FD).rdev === FUSE_RDEV && readlinkSync(`/proc/self/fd/${MEMORY_FD}`).startsWith(`/memfd:${MEMORY_NAME} `),
  );
}
