/** Declares `kiseki stats`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerStats(program: Command): void {
  program
    .command("stats")
    .description("Show a mount's live throughput and latency. Prints one line per interval until Ctrl-C.")
    .argument("<mountpoint>")
    .option("--interval <time>", "seconds between lines, or a time such as 500ms", "1")
    .option("--count <n>", "exit after this many lines")
    .option("--operations", "also show the rate, p50 and p99 of each operation; on a terminal, redraw the screen like top")
    .option("--json", "print one JSON object per interval")
    .addHelpText("after", "\nExample:\n  kiseki stats /mnt/data --interval 5")
    .action(onDemand(async () => (await import("./run.ts")).stats));
}
