/** Resolves the arguments of `kiseki trash`, which need not exist. */
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { mountOf, readMounts } from "#common/process/system/mountinfo.ts";
import { CommandChannel } from "../shared/mounts/command-channel.ts";
import { type LocatedPath, locate } from "../shared/mounts/mounted-path.ts";
import { namesLocation } from "../shared/places/syntax.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { TrashAccess, TrashTarget } from "./options.ts";

/** @throws CommandError, and as withLocations */
export async function withTrash(text: string, access: TrashAccess, work: (target: TrashTarget) => Promise<void>): Promise<void> {
  if (namesLocation(text) !== namesLocation(access.to ?? text))
    throw new UsageError("give both paths in a mount, or both as kiseki:// locations");
  if (namesLocation(text)) return await (await import("./location.ts")).withTrashAt(text, access, work);
  const top = formerPath(text);
  const to = access.to === undefined ? top : formerPath(access.to);
  if (access.writes) requireWritable(to);
  using channel = new CommandChannel(top, to);
  await work({ channel, top, to });
}

/** Gives one error instead of one for each entry. */
function requireWritable({ path }: LocatedPath): void {
  if (mountOf(path, readMounts())?.options.split(",").includes("ro") === true)
    throw new CommandError(ExitStatus.failure, `${path}: the mount is read-only; use one that is writable`);
}

function formerPath(text: string): LocatedPath {
  const located = locate(text);
  if (located === null) throw new CommandError(ExitStatus.failure, `${text}: not in a kiseki mount; see: findmnt -t fuse.kiseki`);
  return located;
}
