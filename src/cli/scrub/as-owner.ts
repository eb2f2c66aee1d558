/** In another user's directory, root acts as that user, so that a planted link cannot redirect it. */
import { lstatSync } from "node:fs";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ownCommand } from "#common/process/lifecycle/own-command.ts";
import type { ScrubCommandOptions } from "./options.ts";

/** The UID:GID of a directory, if this process is root's and the directory is not. */
export function foreignOwnerOf(path: string): string | undefined {
  const stat = process.geteuid?.() === 0 ? lstatSync(path, { throwIfNoEntry: false }) : undefined;
  return stat?.isDirectory() === true && stat.uid !== 0 ? `${stat.uid}:${stat.gid}` : undefined;
}

/** Returns whether this process has become another user. `owner` comes from the parent, because the user can replace the path meanwhile. */
export function becomeOwner(path: string, owner = foreignOwnerOf(path)): boolean {
  if (owner === undefined) return false;
  const [uid = Number.NaN, gid = Number.NaN] = owner.split(":").map(Number);
  process.setgroups?.([]);
  process.setgid?.(gid);
  process.setuid?.(uid);
  return true;
}

/** setuid is irreversible, so each user's directory gets its own child process, which prints its own output. @throws CommandError */
export async function scrubInChild(
  path: string,
  words: readonly string[],
  { dryRun, json }: ScrubCommandOptions,
  timeoutMs?: number,
): Promise<void> {
  const flags = [...(dryRun === true ? ["--dry-run"] : []), ...(json === true ? ["--json"] : [])];
  const limit = timeoutMs === undefined ? {} : ({ timeout: timeoutMs, killSignal: "SIGKILL" } as const);
  const child = Bun.spawn([...ownCommand(), "scrub", ...words, ...flags], { stdio: ["ignore", "inherit", "inherit"], ...limit });
  if ((await child.exited) !== 0) throw new CommandError(ExitStatus.failure, `${path}: could not be scrubbed`);
}
