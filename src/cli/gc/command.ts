/** Declares `kiseki gc`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

export function registerGc(program: Command): void {
  const gc = program
    .command("gc")
    .description(
      "Run garbage collection now. Deletes unreferenced chunks, and fails if referenced ones are missing. A running node does this by itself.",
    )
    .option("--data-dir <dir>", "data directory: collect for all tenants; the node must be stopped, except with --force or --take-store");
  withNodeOptions(gc, { optional: true })
    .option("--dry-run", "report only, and delete nothing")
    .option("--force", "delete even if a large share of the chunks is unreferenced; needs --data-dir, and --tenant limits it to one tenant")
    .option("--take-store", "claim the chunk store for this node or cluster after a restore or move; the original must never run again")
    .option("--json", "print one JSON object per tenant")
    .action(onDemand(async () => (await import("./run.ts")).gcCommand));
}
