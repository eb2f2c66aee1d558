/** Declares `kiseki debug`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerDebug(program: Command): void {
  program
    .command("debug")
    .description(
      "Collect diagnostics for a bug report. Writes a tar.gz with versions, options, the log, metrics, stacks and the kernel's FUSE state. It contains no keys, and by default no file names.",
    )
    .argument("<mountpoint>", "a kiseki mount")
    .option("--out <file>", "archive to create, or - for standard output (default: ./kiseki-debug-TIME.tar.gz)")
    .option("--names", "include paths and file names")
    .option("--json", "print the archive's path and contents as JSON")
    .addHelpText("after", "\nExample:\n  kiseki debug /mnt/data --out report.tar.gz")
    .action(onDemand(async () => (await import("./run.ts")).debugCommand));
}
