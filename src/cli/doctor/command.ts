/** Declares `kiseki doctor`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

export function registerDoctor(program: Command): void {
  withNodeOptions(
    program
      .command("doctor")
      .description(
        "Check that this machine can mount kiseki. Suggests a fix for each problem, and exits with 1 if a requirement is missing. With --data-addr, also tests the connection to the node.",
      ),
    { optional: true },
  )
    .option("--cache-dir <dir>", "directory of the disk cache")
    .option("--json", "print one JSON object per check")
    .addHelpText("after", "\nExample:\n  kiseki doctor --data-addr node1:9100 --tenant acme")
    .action(onDemand(async () => (await import("./run.ts")).doctorCommand));
}
