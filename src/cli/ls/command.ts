/** Declares `kiseki ls`. */
import { type Command, Option } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import { areAllPaths, PLACE_HELP } from "../shared/places/syntax.ts";

export function registerLs(program: Command): void {
  const command = program
    .command("ls")
    .description("List directories of a namespace or snapshot. A location needs no mount. Names that begin with a dot are listed too.")
    .argument("[path...]", `${PLACE_HELP}; none, or kiseki:// alone, lists the namespaces`)
    .option("-l, --long", "also show mode, links, owner, group, size and modification time")
    .addOption(new Option("-n, --numeric", "like -l, with the IDs of owner and group").implies({ long: true }))
    .option("-h, --human", "with -l: print human-readable sizes")
    .option("-R, --recursive", "list the whole tree, with each path from the location")
    .option("-d, --directory", "list a directory itself, not its entries")
    .addOption(new Option("-t", "sort by modification time, newest first").conflicts(["S", "U"]))
    .addOption(new Option("-S", "sort by size, largest first").conflicts("U"))
    .addOption(new Option("-U", "do not sort: print at once, and in constant memory").conflicts("reverse"))
    .option("-r, --reverse", "reverse the order")
    .option("-0, --zero", "end each line with NUL, for xargs -0")
    .option("--json", "print one JSON object per entry")
    .helpOption("--help", "display help for command")
    .addHelpText(
      "after",
      "\nExamples:\n  kiseki ls -lh kiseki://datasets/imagenet\n  kiseki ls -R --json kiseki://datasets@v1\n  kiseki ls /mnt/data",
    );
  // Habits from ls(1), for what this command always does.
  for (const flags of ["-a, --all", "-A", "-1"]) command.addOption(new Option(flags).hideHelp());
  withNodeOptions(command, { usesMount: () => areAllPaths(command.args) }).action(onDemand(async () => (await import("./run.ts")).ls));
}
