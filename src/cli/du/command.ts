/** Declares `kiseki du`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withPlaceOptions } from "../shared/options/node-options.ts";
import { PLACE_HELP } from "../shared/places/syntax.ts";

export function registerDu(program: Command): void {
  const command = program
    .command("du")
    .description("Show the size and file count of directories. A file with several hard links counts once.")
    .argument("<path...>", PLACE_HELP)
    .option("-h, --human", "print human-readable sizes")
    .option("-d, --depth <n>", "also list subdirectories down to this depth", "0")
    .option("--by-owner", "show the totals of each user and each group instead")
    .option("--physical", "also show the space at the nodes, including overwritten bytes that are still stored")
    .option("--json", "print one JSON object per line of the table")
    .helpOption("--help", "display help for command")
    .addHelpText("after", "\nExamples:\n  kiseki du -h -d 1 /mnt/data\n  kiseki du -h kiseki://datasets@v1/train");
  withPlaceOptions(command).action(onDemand(async () => (await import("./run.ts")).du));
}
