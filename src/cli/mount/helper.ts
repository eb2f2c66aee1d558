/** mount.kiseki, the helper that mount(8) runs for `mount -t kiseki` and fstab. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { parseMountHelperArguments, parseMountSpec } from "#common/config/mount-spec.ts";
import { reportFailure } from "#common/process/failure.ts";
import { mount8StatusOf, restorePath } from "../shared/mounts/mount8.ts";
import { startMount } from "./run.ts";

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
      words: options,
      sloppy,
      fake,
      foreground: false,
    });
  } catch (error) {
    process.exit(mount8StatusOf(reportFailure(failureOf(error))));
  }
}
