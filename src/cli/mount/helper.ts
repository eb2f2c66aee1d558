/** mount.kiseki, the helper that mount(8) runs for `mount -t kiseki` and fstab. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { parseMountHelperArguments, parseMountSpec } from "#common/config/mount-spec.ts";
import { reportFailure } from "#common/process/failure.ts";
import { mount8StatusOf, restorePath } from "../shared/mounts/mount8.ts";
import { startMount } from "./run.ts";

/** mount(8) does not pass on these defaults, only nosuid and nodev. */
const MOUNT8_DEFAULTS = "suid,dev";

/** On failure, exits with a status of mount(8). */
export async function mountHelper(args: readonly string[]): Promise<void> {
  restorePath();
  try {
    const { spec, mountpoint, options, sloppy, fake } = parseMountHelperArguments(args);
    const isRemount = options.some((text) => text.split(",").includes("remount"));
    await startMount({
      mountpoint,
      // The source of a remount may be any fsname.
      given: isRemount ? [] : parseMountSpec(spec),
      // A remount keeps the flags that it does not name.
      words: isRemount ? options : [MOUNT8_DEFAULTS, ...options],
      sloppy,
      fake,
      foreground: false,
    });
  } catch (error) {
    process.exit(mount8StatusOf(reportFailure(failureOf(error))));
  }
}
