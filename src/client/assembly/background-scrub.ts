/** Destroys the pools of dead processes in cache_dir when a mount starts, or learns that its tenant was shredded. */
import { CacheDirectory } from "#client/cache/pool/cache-directory.ts";
import { scrub } from "#client/cache/pool/scrub.ts";
import type { Logger } from "#common/log.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";

/**
 * Runs `kiseki scrub` if there are dead pools. It is a separate process, because overwriting gigabytes would delay requests. Resolves when
 * it exits, possibly after hours. Logs the outcome, and never rejects.
 */
export async function scrubInBackground(directory: CacheDirectory, log: Logger): Promise<void> {
  try {
    const child = await startScrub(directory, "pipe", log);
    if (child === null) return;
    const [said, complaint] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text()]);
    if ((await child.exited) === 0) log.info({}, said.trim());
    else log.warn({}, `${directory.path} could not be scrubbed: ${complaint.trim()}`);
  } catch (error) {
    log.warn({ err: error }, `${directory.path} could not be scrubbed`);
  }
}

/** A shred does not reach the plaintext pool of a killed job, and no mount of its tenant will start again. "": the client has no cache_dir. */
export async function scrubAfterShred(cacheDir: string, log: Logger): Promise<void> {
  try {
    const directory = cacheDir === "" ? null : CacheDirectory.openExisting(cacheDir);
    using _handle = directory?.handle;
    // This process may exit long before the scrub.
    if (directory !== null) await startScrub(directory, "ignore", log);
  } catch (error) {
    log.warn({ err: error }, `${cacheDir} could not be scrubbed`);
  }
}

/** Starts `kiseki scrub`. Returns null if there is nothing to scrub. */
async function startScrub<Output extends "pipe" | "ignore">(
  directory: CacheDirectory,
  output: Output,
  log: Logger,
): Promise<Bun.Subprocess<"ignore", Output, Output> | null> {
  const dead = (await scrub(directory, { dryRun: true })).filter(({ state }) => state !== "live").length;
  if (dead === 0 && directory.unfinished().length === 0) return null;
  if (dead > 0) log.info({ pools: dead }, "wiping the cached data of dead processes in the background");
  const { command, argv0 } = sameProgram();
  const child = Bun.spawn([...command, "scrub", "--cache-dir", directory.path], {
    argv0,
    cwd: "/",
    // A mount that is starting is still in its caller's process group, whose signals are not meant for the scrub.
    detached: true,
    stdin: "ignore",
    stdout: output,
    stderr: output,
  });
  child.unref();
  return child;
}
