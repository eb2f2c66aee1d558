/** Declares `kiseki quota`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withDataDir } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

export function registerQuota(program: Command): void {
  withNodeOptions(withDataDir(program.command("quota")), { optional: true })
    .description(
      "Show a tenant's usage and limits. Give a mountpoint, or a node and credentials. An administrator sets the limits with kiseki tenant limit.",
    )
    .argument("[mountpoint]", "a path in a mount, or kiseki://NAMESPACE")
    .option("--json", "print JSON")
    .addHelpText("after", "\nExample:\n  kiseki quota /mnt/data")
    .action(onDemand(async () => (await import("./run.ts")).quota));
}
