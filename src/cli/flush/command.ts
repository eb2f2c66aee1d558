/** Declares `kiseki flush`, and the child process of every flush. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerFlush(program: Command): void {
  program
    .command("flush")
    .description("Store all buffered data of a mount, and keep it mounted. In an outage, it waits as long as fsync does.")
    .argument("<path>", "the mountpoint, or any path in the mount")
    .action(onDemand(async () => (await import("./run.ts")).flushCommand));

  program
    .command("mount-flush", { hidden: true })
    .argument("<request>")
    .action(onDemand(async () => (await import("#common/process/lifecycle/flush-child.ts")).runFlushChild));
}
