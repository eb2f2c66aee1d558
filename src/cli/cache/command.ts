/** Declares `kiseki cache`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

const ROWS_HELP = `
The row memory counts the blocks of 64 KiB that reads found in memory. The rows
disk and node count the blocks fetched from there, including read-ahead. Blocks
are dropped if the disk cannot write them as fast as they arrive; staging drops
none.`;

export function registerCache(program: Command): void {
  const cache = program.command("cache").description("Show or wipe the caches of running mounts.");
  cache
    .command("stats")
    .description("Show cache usage, hit rates and latency. Without a mountpoint, shows all of your mounts (as root, all mounts).")
    .argument("[mountpoint]")
    .option("--json", "print one JSON object per mount")
    .option("--watch [seconds]", "refresh at this interval until Ctrl-C (default: 2)")
    .addHelpText("after", ROWS_HELP)
    .action(onDemand(async () => (await import("./run.ts")).cacheStats));
  cache
    .command("wipe")
    .description(
      "Overwrite and delete all cached data. This covers memory, disk and staged datasets. Without a mountpoint, wipes all of your mounts (as root, all mounts).",
    )
    .argument("[mountpoint]")
    .option("--json", "print one JSON object per mount")
    .action(onDemand(async () => (await import("./run.ts")).cacheWipe));
}
