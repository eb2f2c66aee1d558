/** Declares `kiseki umount`. */
import type { Command } from "commander";
import type { UmountOptions } from "./options.ts";

export function registerUmount(program: Command): void {
  program
    .command("umount")
    .description("Flush all buffered data and unmount.")
    .argument("<mountpoint>")
    .option("-l, --lazy", "detach the mount now; it ends when its last file is closed")
    .option("--disconnect", "flush, then end the mount even if it is in use or other mount namespaces have it")
    .option("-f, --force", "kill the mount process without flushing; unflushed data is lost")
    .option("--json", "print JSON")
    .action(async (mountpoint: string, options: UmountOptions) => {
      const { unmount } = await import("./run.ts");
      await unmount(mountpoint, options);
    });

  program
    .command("disk-probe", { hidden: true })
    .argument("<dir>")
    .action(async (directory: string) => {
      const { runDiskProbe } = await import("./disk-probe.ts");
      runDiskProbe(directory);
    });
}
