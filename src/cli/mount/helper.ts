/** mount.kiseki, the helper that mount(8) runs for `mount -t kiseki` and fstab. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { parseMountHelperArguments, parseMountSpec } from "#common/config/mount-spec.ts";
import { reportFailure } from "#common/process/failure.ts";
import { prepareMount, startPreparedMount } from "./run.ts";

/** mount(8), "EXIT STATUS": incorrect invocation or permissions; mount failure. */
const MOUNT_EX_USAGE = 1;
const MOUNT_EX_FAIL = 32;
/** mount(8) does not pass on these defaults, only nosuid and nodev. */
const MOUNT8_DEFAULTS = "suid,dev";

/** mount(8) clears the environment for user mounts (`user` in fstab), but fusermount3, stty and sync must be found. */
const PATH_DEFAULT = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/** On failure, exits with a status of mount(8). */
export async function mountHelper(args: readonly string[]): Promise<void> {
  process.env.PATH ??= PATH_DEFAULT;
  try {
    const { spec, mountpoint, options, sloppy, fake } = parseMountHelperArguments(args);
    const isRemount = options.some((text) => text.split(",").includes("remount"));
    const prepared = await prepareMount({
      mountpoint,
      // The source of a remount may be any fsname.
      given: isRemount ? [] : parseMountSpec(spec),
      // A remount keeps the flags that it does not name.
      words: isRemount ? options : [MOUNT8_DEFAULTS, ...options],
      sloppy,
      foreground: false,
    });
    if (prepared !== null && !fake) await startPreparedMount(prepared);
  } catch (error) {
    const failure = failureOf(error);
    const status = reportFailure(failure);
    process.exit(status === 2 ? MOUNT_EX_USAGE : MOUNT_EX_FAIL);
  }
}
