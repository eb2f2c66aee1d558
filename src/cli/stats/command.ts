/** kiseki stats: what a mount does, a line a second. */
import type { Command } from "commander";
import type { StatsOptions } from "./options.ts";

export function registerStats(program: Command): void {
  program
    .command("stats")
    .description("what a mount does now, a line for each interval, until Ctrl-C")
    .argument("<mountpoint>")
    .option("--interval <time>", "between two lines", "1")
    .option("--count <n>", "end after so many lines")
    .option("--operations", "also each kind of operation with its rate, p50 and p99; on a terminal in place, like top")
    .option("--json", "as JSON: one object a line")
    .addHelpText("after", "\nExample: kiseki stats /mnt/data --interval 5")
    .action(async (mountpoint: string, options: StatsOptions) => {
      const { stats } = await import("./run.ts");
      await stats(mountpoint, options);
    });
}
