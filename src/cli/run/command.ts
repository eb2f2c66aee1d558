/** Declares `kiseki run`. */
import type { Command } from "commander";
import { MOUNT_OPTIONS } from "#common/config/mount-options.ts";
import { requireWorkingDirectory } from "#common/process/lifecycle/working-directory.ts";
import { collect, givenLongOptions, type LongOptions, toLongOption } from "../shared/options/long-options.ts";

type RunCommandOptions = LongOptions & { o?: string[]; mkdir?: boolean; linger: string; flushTimeout: string };

const HELP = `
Exit status: that of the command; 128+N if signal N ended it; 127 if it was not found; 126 if it could not be executed;
125 if its data could not be flushed. If the mount fails, the command is not run and the status is that of kiseki mount.

Example:
  kiseki run /mnt/data --data-addr node1:9100 --tenant acme -- python3 train.py --out /mnt/data/run1`;

export function registerRun(program: Command): void {
  const command: Command = program
    .command("run")
    .description("Mount, run a command, then flush and unmount. Signals are forwarded to the command.")
    .usage("[options] <mountpoint> -- <command...>")
    .argument("<mountpoint>", "an empty directory")
    .argument("<command...>", "the command and its arguments")
    .option("--mkdir", "create the mountpoint if it is missing, and delete it afterwards")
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
    requireWorkingDirectory(`cannot run ${words[0]}`);
    const { runWithMount } = await import("./run.ts");
    process.exitCode = await runWithMount({
      mountpoint,
      given: givenLongOptions(options),
      words: options.o ?? [],
      commandLength: words.length,
      mkdir: options.mkdir === true,
      linger: options.linger,
      flushTimeout: options.flushTimeout,
    });
  });
}
