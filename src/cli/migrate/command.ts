/** Declares `kiseki migrate`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withDataDir } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

export function registerMigrate(program: Command): void {
  const migrate = program
    .command("migrate")
    .description("Convert a tenant from data format 1. The conversion is in place. After an interruption, run it again to resume.");
  withNodeOptions(withDataDir(migrate))
    .option("--accept-corrupt", "continue past corrupt records and chunks, which stay unreadable (default: stop at the first)")
    .option("--json", "print JSON")
    .addHelpText("after", "\nExample:\n  kiseki migrate --data-addr node1:9100 --credentials acme.json")
    .action(onDemand(async () => (await import("./run.ts")).migrateCommand));
}
