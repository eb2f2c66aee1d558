/** Declares `kiseki trash`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withPlaceOptions } from "../shared/options/node-options.ts";

const SINCE_HELP = "only entries that were deleted within this time, with a unit, such as 30m or 2d";

export function registerTrash(program: Command): void {
  const trash = program.command("trash").description("List, restore and free deleted files. A mount keeps them if it has trash_days.");
  withPlaceOptions(trash.command("list"))
    .description("List your deleted files and directories by their former paths. Root sees those of all users.")
    .argument("[path]", "a path in a mount, or kiseki://NAMESPACE/PATH; it may be deleted", ".")
    .option("--since <time>", SINCE_HELP)
    .option("--json", "print one JSON object per entry")
    .addHelpText("after", "\nExample:\n  kiseki trash list /mnt/data --since 2h")
    .action(onDemand(async () => (await import("./run.ts")).listTrash));
  withPlaceOptions(trash.command("restore"))
    .description(
      "Restore a deleted file or tree. Each path gets its newest deleted version, and existing files are never replaced. Exits with 1 if other users' files remain, which only they or root can restore.",
    )
    .argument("<path>", "the former path in a mount, or kiseki://NAMESPACE/PATH")
    .option("--to <path>", "restore it under this path, in the same namespace")
    .option("--since <time>", SINCE_HELP)
    .option("--json", "print JSON")
    .addHelpText("after", "\nExample:\n  kiseki trash restore /mnt/data/results")
    .action(onDemand(async () => (await import("./run.ts")).restoreTrash));
  withPlaceOptions(trash.command("empty"))
    .description("Delete your own entries at or below a path for good.")
    .argument("[path]", "a path in a mount, or kiseki://NAMESPACE/PATH; it may be deleted", ".")
    .option("--all-users", "also delete the entries of other users; needs root")
    .option("--json", "print JSON")
    .addHelpText("after", "\nExample:\n  kiseki trash empty /mnt/data")
    .action(onDemand(async () => (await import("./run.ts")).emptyTrash));
}
