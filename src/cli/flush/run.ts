/** Implements `kiseki flush`. */
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { mountpointOf } from "../shared/mounts/mounted-path.ts";
import { MOUNT_TYPE } from "../shared/mounts/mountpoint.ts";
import { ChangesLost, FlushDenied, flushOrReportLoss, STAYS_MOUNTED } from "../umount/flush.ts";
import { reportWhenSlow } from "../umount/run.ts";

/** @throws CommandError unless every change is stored */
export async function flushCommand(path: string): Promise<void> {
  const mountpoint = mountpointOf(path);
  const mount = mountAt(mountpoint);
  if (mount?.type !== MOUNT_TYPE)
    throw new CommandError(ExitStatus.failure, `${mountpoint}: not in a kiseki mount; see: findmnt -t fuse.kiseki`);
  const ended = await reportWhenSlow(`flushing ${printable(mountpoint)}`, flushOrReportLoss(mount)).catch((error: unknown) => {
    throw error instanceof CommandError ? withOwnRemedy(error, mountpoint) : error;
  });
  if (ended !== null)
    throw new CommandError(ExitStatus.failure, `${mountpoint}: ${ended}; unflushed data is lost. Run: kiseki umount ${mountpoint}`);
}

/** The errors of a flush end with the remedy for `kiseki umount`. */
function withOwnRemedy(error: CommandError, mountpoint: string): CommandError {
  const [cause = ""] = error.message.split(STAYS_MOUNTED);
  const remedy =
    error instanceof FlushDenied ? "run the command as a user who can read that directory" : `see: kiseki status ${mountpoint}`;
  return new CommandError(error.exitStatus, error instanceof ChangesLost ? cause : `${cause}; ${remedy}`);
}
