/** Jobs that `kiseki run --stage` starts, each with a mount of its own. */
import { mkdirSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { Dialog, isMounted, tempDirectory } from "#test/support/harness.ts";
import type { Job, Jobs } from "../harness/scenario.ts";
import { detachAtEnd } from "./daemon.ts";

/** The job's command prints the pid of `kiseki run`, and ends with its input. */
const COMMAND = ["sh", "-c", "echo $PPID; exec cat"];

interface Machine {
  readonly binary: string;
  /** The environment of each job, as NAME=VALUE. */
  readonly variables: readonly string[];
  /** The options of each job's mount. */
  readonly options: readonly string[];
  readonly keepsPools: boolean;
}

export function kisekiJobs({ binary, variables, options, keepsPools }: Machine): Jobs {
  const home = tempDirectory("jobs-");
  const [path, cachePath] = [join(home, "mnt"), join(home, "cache")];
  const keptPath = join(cachePath, "kept");
  const caches = [`cache_dir=${join(cachePath, "private")}`, ...(keepsPools ? [`cache_shared=${keptPath}`] : [])];
  const run = [binary, "run", path, "--log-file", join(home, "mount.log"), "-o", [...caches, ...options].join()];
  mkdirSync(path);
  mkdirSync(cachePath, { mode: 0o755 });

  const start = async (dataset: string): Promise<Job> => {
    const job = new Dialog("env", [...variables, ...run, "--stage", `/${dataset}`, "--", ...COMMAND]);
    let ending: Promise<string> | null = null;
    const messages = (): Promise<string> => (ending ??= job.end());
    detachAtEnd(path, messages);
    const runPid = await job.line();
    const pid = findRuntimeEntry(path)?.pid;
    if (runPid === null || pid === undefined) throw new Error(`kiseki run --stage /${dataset}: did not start\n${await messages()}`);
    const end = async (): Promise<void> => {
      const text = await messages();
      if (isMounted(path)) throw new Error(`kiseki run has left ${path} mounted\n${text}`);
    };
    return { path, cachePath, pid, runPid: Number(runPid), end };
  };
  return { start, deleteKeptPools: () => rm(keptPath, { recursive: true, force: true }) };
}
