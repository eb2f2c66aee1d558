/** Declares `kiseki compact`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withPlaceOptions } from "../shared/options/node-options.ts";

export function registerCompact(program: Command): void {
  const command = program
    .command("compact")
    .description(
      "Free the overwritten bytes of files. Scattered bytes are also put in file order. A directory stands for all files below it. Content and times do not change, and the files can be in use.",
    )
    .argument("<path...>", "a path in a mount, or kiseki://NAMESPACE/PATH")
    .option("--json", "print one JSON object per path")
    .addHelpText("after", "\nExamples:\n  kiseki compact /mnt/data\n  kiseki compact kiseki://results");
  withPlaceOptions(command).action(onDemand(async () => (await import("./run.ts")).compact));
}
