/** Declares `kiseki run`, and the hidden command that mounts the results of a job. */
import type { Command } from "commander";
import { MOUNT_OPTIONS } from "#common/config/mount-options.ts";
import { requireWorkingDirectory } from "#common/process/lifecycle/working-directory.ts";
import { collect, givenLongOptions, type LongOptions, toLongOption } from "../shared/options/long-options.ts";

type RunCommandOptions = LongOptions & {
  o?: string[];
  stage?: string[];
  results?: string;
  resultsNamespace?: string;
  resultsCredentials?: string;
  mkdir?: boolean;
  linger: string;
  flushTimeout: string;
};

type ResultsOptions = LongOptions & { o?: string[]; resultsNamespace?: string; resultsCredentials?: string; heldBy?: number };

const HELP = `
Exit status: that of the command; 128+N if signal N ended it; 127 if it was not found; 126 if it could not be executed;
125 if its data could not be flushed, or if one of its processes outlasts --linger on a writable mount, which then stays.
If a mount or staging fails, the command is not run and the status is that of kiseki mount or kiseki stage.

Examples:
  kiseki run /mnt/data --data-addr node1:9100 --tenant acme -- python3 train.py --out /mnt/data/run1
  kiseki run /mnt/data --namespace datasets --snapshot v1 --stage /train --results /mnt/results -- python3 train.py`;

export function registerRun(program: Command): void {
  const command: Command = program
    .command("run")
    .description("Mount, run a command, then flush and unmount. Signals are forwarded to the command.")
    .usage("[options] <mountpoint> -- <command...>")
    .argument("<mountpoint>", "an empty directory")
    .argument("<command...>", "the command and its arguments")
    .option("--stage <path>", "stage this dataset first, unless the pool has it; the path starts at the mount's root; repeatable", collect)
    .option("--results <dir>", "also mount the live tree here, writable, for the results of a job that reads a snapshot")
    .option(
      "--results-namespace <name>",
      "namespace for --results (default: that of the first mount if it is writable, otherwise the grant's only writable one)",
    )
    .option(
      "--results-credentials <file>",
      "credentials for --results, which may be of another tenant; its namespace is then --results-namespace, the grant's only writable one, or default",
    )
    .option("--mkdir", "create each mountpoint that is missing, and delete it afterwards")
    .option("--linger <time>", "how long to wait for processes that outlive the command", "10s")
    .option("--flush-timeout <time>", "how long the final flush waits for an unreachable storage node", "30s")
    .option("-o <options>", "mount options, comma-separated, as for kiseki mount", collect)
    .addHelpText("after", HELP);
  for (const option of MOUNT_OPTIONS) command.addOption(toLongOption(option));
  command.action(async (mountpoint: string, words: string[], options: RunCommandOptions) => {
    // Without the separator, an option of the command could be taken for a mount option.
    if (process.argv.at(-words.length - 1) !== "--") {
      command.error("error: expected -- between the mountpoint and the command");
    }
    if (options.resultsNamespace !== undefined && options.results === undefined)
      command.error("error: --results-namespace needs --results");
    if (options.resultsCredentials !== undefined && options.results === undefined)
      command.error("error: --results-credentials needs --results");
    if (options.resultsCredentials === "") command.error("error: --results-credentials needs a path that is not empty");
    // An unset variable in a job script would otherwise name the working directory, or the whole tree.
    if (options.results === "" || options.stage?.includes("")) command.error("error: --results and --stage need a path that is not empty");
    requireWorkingDirectory(`cannot run ${words[0]}`);
    const { runWithMount } = await import("./run.ts");
    process.exitCode = await runWithMount({
      mountpoint,
      given: givenLongOptions(options),
      words: options.o ?? [],
      commandLength: words.length,
      results: options.results,
      resultsNamespace: options.resultsNamespace,
      resultsCredentials: options.resultsCredentials,
      datasets: options.stage ?? [],
      mkdir: options.mkdir === true,
      linger: options.linger,
      flushTimeout: options.flushTimeout,
    });
  });
  registerResultsMount(program);
}

function registerResultsMount(program: Command): void {
  const command = program
    .command("mount-results", { hidden: true })
    .argument("<mountpoint>")
    .option("--results-namespace <name>")
    .option("--results-credentials <file>")
    .option("--held-by <pid>", "", Number)
    .option("-o <options>", "", collect);
  for (const option of MOUNT_OPTIONS) command.addOption(toLongOption(option));
  command.action(async (mountpoint: string, options: ResultsOptions) => {
    const { mountResults } = await import("./results-mount.ts");
    const { o: words = [], resultsNamespace: namespace, resultsCredentials: credentialsPath, heldBy: runPid } = options;
    await mountResults({ mountpoint, given: givenLongOptions(options), words, namespace, credentialsPath, runPid });
  });
}
