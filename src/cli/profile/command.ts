/** Declares `kiseki profile`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerProfile(program: Command): void {
  program
    .command("profile")
    .description(
      "Show a mount's busiest operations, processes and files. Also lists the calls that wait. Profiling has no overhead while this command is not running.",
    )
    .argument("<mountpoint>")
    .option("--interval <time>", "seconds to sample for each report, at most 8", "2")
    .option("--count <n>", "exit after this many reports (default: until Ctrl-C on a terminal, otherwise 1)")
    .option("--top <n>", "number of processes and files to show", "10")
    .option("--json", "print one JSON object per report")
    .addHelpText("after", "\nExample:\n  kiseki profile /mnt/data --interval 5 --count 1")
    .action(onDemand(async () => (await import("./run.ts")).profile));
}
