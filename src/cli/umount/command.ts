/** Declares `kiseki umount`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

const JSON_HELP = `
The JSON has mountpoint, outcome and loss. loss is null, or the reason why the
flush could not store everything. The outcome is one of these:

  flushed       flushed and unmounted
  unmounted     unmounted without a complete flush
  discarded     --force discarded the unflushed changes
  disconnected  the mount was ended after an earlier unmount`;

export function registerUmount(program: Command): void {
  program
    .command("umount")
    .description("Flush all buffered data and unmount.")
    .argument("<mountpoint>")
    .option("-l, --lazy", "detach the mount now; it ends when its last file is closed")
    .option("--disconnect", "flush, then end the mount even if it is in use or other mount namespaces have it; its users get ENOTCONN")
    .option("--wait", "if the data cannot be flushed, as in an outage, keep trying instead of refusing")
    .option("-f, --force", "kill the mount process without flushing; unflushed data is lost")
    .option("--json", "print JSON")
    .addHelpText("after", JSON_HELP)
    .action(onDemand(async () => (await import("./run.ts")).unmount));

  program
    .command("disk-probe", { hidden: true })
    .argument("<dir>")
    .action(onDemand(async () => (await import("./disk-probe.ts")).runDiskProbe));
}
