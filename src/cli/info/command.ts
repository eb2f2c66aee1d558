/** Declares `kiseki info`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withPlaceOptions } from "../shared/options/node-options.ts";
import { PLACE_HELP } from "../shared/places/syntax.ts";

export function registerInfo(program: Command): void {
  const command = program
    .command("info")
    .description("Show how a file is stored and cached.")
    .argument("<path...>", PLACE_HELP)
    .option("--json", "print one JSON object per path")
    .addHelpText("after", "\nExamples:\n  kiseki info /mnt/data/model.bin\n  kiseki info kiseki://models/model.bin");
  withPlaceOptions(command).action(onDemand(async () => (await import("./run.ts")).info));
}
