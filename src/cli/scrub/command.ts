/** Declares `kiseki scrub`. */
import type { Command } from "commander";
import type { ScrubCommandOptions } from "./options.ts";

export function registerScrub(program: Command): void {
  program
    .command("scrub")
    .description("Wipe the disk caches of dead processes. Overwrites and deletes their pools. Pools in use are not touched.")
    .option(
      "--cache-dir <dir>",
      "directory of the disk cache (default: KISEKI_CACHE_DIR, otherwise the configured and the default directory; as root, also those of every user)",
    )
    .option("--watch <seconds>", "repeat with this pause until Ctrl-C")
    .option("--dry-run", "report only, and wipe nothing")
    .option("--json", "print one JSON object per directory and pass")
    .action(async (options: ScrubCommandOptions) => {
      const { scrubCommand } = await import("./run.ts");
      await scrubCommand(options);
    });
}
