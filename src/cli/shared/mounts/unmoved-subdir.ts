/** A dataset is named by its path from the namespace's root, which begins with the path that the subdir option had at mount time. */

import { subdirStateSchema } from "#client/control/user-commands.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import { CommandChannel } from "./command-channel.ts";
import { findMount } from "./find-mount.ts";

/** @throws CommandError: that path no longer leads to the mounted directory, so another one would be used */
export function requireUnmovedSubdir(mount: MountEntry, purpose = "to stage from it"): void {
  const { mountpoint } = mount;
  const entry = findMount(mountpoint);
  if (entry === null || entry.subdir === "/" || entry.snapshot !== null) return;
  using channel = new CommandChannel({ path: mountpoint });
  if (!channel.send({ command: "subdir" }, subdirStateSchema).isMoved) return;
  const cause = `subdir ${printable(entry.subdir)} was renamed or deleted`;
  throw new CommandError(ExitStatus.failure, `${printable(mountpoint)}: ${cause}; ${purpose}, mount again with its new path`);
}
