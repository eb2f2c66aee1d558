/** Declares `kiseki info`. */
import type { Command } from "commander";
import { withPlaceOptions } from "../shared/options/node-options.ts";
import { PLACE_HELP } from "../shared/places/syntax.ts";
import type { InfoOptions } from "./options.ts";

export function registerInfo(program: Command): void {
  const command = program
    .command("info")
    .description("Show how a file is stored and cached.")
    .argument("<path...>", PLACE_HELP)
    .option("--json", "print one JSON object per path")
    .addHelpText("after", "\nExamples:\n  kiseki info /mnt/data/model.bin\n  kiseki info kiseki://models/model.bin");
  withPlaceOptions(command).action(async (paths: string[], options: InfoOptions) => {
    const { info } = await import("./run.ts");
    await info(paths, options);
  });
}
