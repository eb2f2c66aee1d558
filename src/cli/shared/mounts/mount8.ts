/** The conventions for the helpers of mount(8) and umount(8). */
import { ExitStatus } from "#common/process/failure.ts";

/** mount(8), "EXIT STATUS": incorrect invocation or permissions; mount failure. */
const MOUNT_EX_USAGE = 1;
const MOUNT_EX_FAIL = 32;
const PATH_DEFAULT = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

export function mount8StatusOf(failed: ExitStatus): number {
  return failed === ExitStatus.usage ? MOUNT_EX_USAGE : MOUNT_EX_FAIL;
}

/** mount(8) and umount(8) remove PATH from a helper's environment, but fusermount3, stty and umount must be found. */
export function restorePath(): void {
  process.env.PATH ??= PATH_DEFAULT;
}
