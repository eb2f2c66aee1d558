/** Declares `kiseki scrub`. */
import { type Command, Option } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerScrub(program: Command): void {
  program
    .command("scrub")
    .description(
      "Wipe the disk caches of dead processes. Also deletes kept pools that have long been unused. Pools in use are not touched.",
    )
    .option(
      "--cache-dir <dir>",
      "directory of the disk cache (default: KISEKI_CACHE_DIR, otherwise the configured and the default directory; as root, also those of every user, but a ~ only for accounts in /etc/passwd)",
    )
    .option(
      "--cache-shared <dir>",
      "directory of kept pools (default: cache_shared, and those that you have staged into since the boot; as root, also those of every user)",
    )
    .option(
      "--cache-shared-ttl <time>",
      "delete the kept pools that have been unused for this time (default: cache_shared_ttl, otherwise the time that they were staged with, or 7d)",
    )
    .addOption(
      new Option(
        "--make-space <size>",
        "also delete unused kept pools, the oldest first, if a dataset of this size then fits on their disk",
      ).conflicts("dryRun"),
    )
    .addOption(new Option("--owner <uid:gid>").hideHelp())
    .option("--watch <seconds>", "repeat with this pause until Ctrl-C")
    .option("--dry-run", "report only, and wipe nothing")
    .option("--json", "print one JSON object per directory and pass")
    .action(onDemand(async () => (await import("./run.ts")).scrubCommand));
}
