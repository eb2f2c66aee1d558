/** Declares `kiseki cat`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import { areAllPaths, PLACE_HELP } from "../shared/places/syntax.ts";

export function registerCat(program: Command): void {
  const command = program.command("cat");
  withNodeOptions(command, { usesMount: () => areAllPaths(command.args) })
    .description(
      "Print files of a namespace or snapshot. A location needs no mount, and its symbolic links must stay inside the namespace.",
    )
    .argument("<path...>", PLACE_HELP)
    .addHelpText("after", "\nExamples:\n  kiseki cat kiseki://datasets@v1/labels.csv\n  kiseki cat kiseki://datasets/train.tar | tar -t")
    .action(onDemand(async () => (await import("./run.ts")).cat));
}
