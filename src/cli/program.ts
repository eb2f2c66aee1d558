/** Runs the command that the arguments name, and turns its failure into a message and an exit status. */
import { basename } from "node:path";
import { Command, CommanderError } from "commander";
import { failureOf } from "#client/assembly/error-messages.ts";
import { NO_NODE_GIVEN } from "#common/config/mount-options.ts";
import { ExitStatus, reportFailure, withDetails, withoutPasswords } from "#common/process/failure.ts";
import { exactArguments, guardOptions, requireUtf8 } from "./shared/arguments.ts";
import { addExamples } from "./shared/examples.ts";
import { formatHelp } from "./shared/first-screen.ts";
import { applyValueSyntax } from "./shared/options/value-syntax.ts";
import { summaryOf } from "./shared/summary.ts";
import { commandPath, usageHint } from "./shared/usage.ts";
import { UsageError } from "./shared/usage-error.ts";
import { VERSION_TEXT } from "./version/text.ts";

/** mount(8) runs the first for `mount -t kiseki`, and the second for an existing mount (`mount -o remount`). */
const MOUNT_HELPER_NAMES = ["mount.kiseki", "mount.fuse.kiseki"];
/** umount(8) takes the type from the mount table, not from fstab. */
const UMOUNT_HELPER_NAME = "umount.fuse.kiseki";

/** The root command. Subcommands must be added afterwards, to inherit its settings. */
export function createProgram(): Command {
  return new Command("kiseki")
    .description("An encrypted distributed filesystem in one binary.")
    .version(VERSION_TEXT, "-V, --version", "print the version, the commit, and the supported protocols and formats")
    .addHelpText("beforeAll", ({ command }) => {
      // commander would print the help of the last known command, and exit with 0.
      const word = command.commands.length > 0 ? command.args.find((arg) => !arg.startsWith("-") && arg !== "help") : undefined;
      if (word !== undefined) command.error(`error: unknown command '${word}'; see: ${commandPath(command)} --help`);
      return "";
    })
    .helpCommand(false)
    .configureHelp({ subcommandTerm: (command) => command.name(), subcommandDescription: summaryOf, formatHelp });
}

/** Adds the usage to the errors that commander prints. */
export function explainErrors(command: Command): void {
  command.exitOverride().configureOutput({
    outputError: (text, write) => {
      // Keep commander's suggestion on the error's line.
      const cause = withoutPasswords(text)
        .replace(/^error: /, "")
        .replace("\n(", " (");
      write(withDetails(`kiseki: ${cause}`, usageHint(command)));
    },
  });
  for (const child of command.commands) explainErrors(child);
}

/** "help mount" and "--help mount" are "mount --help". */
function argumentsOf([first = "", ...rest]: readonly string[]): string[] {
  return ["help", "--help", "-h"].includes(first) ? [...rest, "--help"] : [first, ...rest].filter((arg, i) => i > 0 || arg !== "");
}

/** Runs the command, then exits with its status. The process ends when the action's promise settles, even if handles are still open. */
export async function run(program: Command): Promise<never> {
  addExamples(program);
  applyValueSyntax(program);
  guardOptions(program);
  explainErrors(program);
  let running: Command | null = null;
  program.hook("preAction", (_program, command) => {
    running = command;
  });
  try {
    // process.argv0 is the name as typed or given by mount(8), also in the compiled binary, where argv[0] is "bun".
    if (MOUNT_HELPER_NAMES.includes(basename(process.argv0))) {
      const { mountHelper } = await import("./mount/helper.ts");
      for (const argument of exactArguments()) requireUtf8(argument);
      await mountHelper(process.argv.slice(2));
    } else if (basename(process.argv0) === UMOUNT_HELPER_NAME) {
      const { umountHelper } = await import("./umount/helper.ts");
      process.exitCode = await umountHelper(exactArguments());
    } else {
      await program.parseAsync(argumentsOf(exactArguments()), { from: "user" });
    }
  } catch (error) {
    // commander has already printed the error or the help.
    if (error instanceof CommanderError) return await exit(error.exitCode === 0 ? ExitStatus.ok : ExitStatus.usage);
    const failure = failureOf(error);
    await audit(running, failure.message);
    const needsUsage = error instanceof UsageError || failure.message === NO_NODE_GIVEN;
    return await exit(reportFailure(failure, needsUsage ? usageHint(running ?? program) : ""));
  }
  await audit(running, null);
  return await exit(process.exitCode);
}

/** process.exit() alone would drop the output that a pipe's reader has not taken yet. */
async function exit(status: typeof process.exitCode): Promise<never> {
  await Promise.all([process.stdout, process.stderr].map((stream) => new Promise<void>((resolve) => stream.end(resolve))));
  process.exit(status);
}

async function audit(command: Command | null, failure: string | null): Promise<void> {
  if (command === null || (command.opts().dataDir ?? command.opts().ca) === undefined) return;
  const { auditCommand } = await import("./shared/audit-command.ts");
  auditCommand(command, commandPath(command).replace(/^kiseki /, ""), failure);
}
