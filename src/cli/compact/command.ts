/** Declares `kiseki compact`. */
import type { Command } from "commander";
import type { CompactOptions } from "./options.ts";

export function registerCompact(program: Command): void {
  program
    .command("compact")
    .description(
      "Free the overwritten bytes of files. A directory stands for all files below it. Content and times do not change, and the files can be in use.",
    )
    .argument("<path...>")
    .option("--json", "print one JSON object per path")
    .addHelpText("after", "\nExample:\n  kiseki compact /mnt/data")
    .action(async (paths: string[], options: CompactOptions) => {
      const { compact } = await import("./run.ts");
      compact(paths, options);
    });
}
