/** Declares `kiseki bench`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerBench(program: Command): void {
  program
    .command("bench")
    .description(
      "Benchmark a mount. Measures one large file, many small files and metadata operations in a temporary directory, and suggests a cause for each slow result.",
    )
    .argument("<mountpoint>", "a writable directory")
    .option("--size <size>", "size of the large file", "256M")
    .option("--files <n>", "number of small files, 4 KiB each", "500")
    .option("--json", "print one JSON object per measurement")
    .addHelpText("after", "\nExample:\n  kiseki bench /mnt/data")
    .action(onDemand(async () => (await import("./run.ts")).benchCommand));
}
