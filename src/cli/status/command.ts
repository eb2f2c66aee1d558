/** Declares `kiseki status`. */
import type { Command } from "commander";
import { withCaOptions } from "../shared/options/ca-options.ts";
import { withCredentialsOptions } from "../shared/options/node-options.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { StatusOptions } from "./options.ts";

export function registerStatus(program: Command): void {
  const command = withCaOptions(program.command("status"), "with --data-addr: pki directory of the node, to show all tenants", {
    connects: true,
  })
    .description(
      "Show the health of mounts and storage nodes. By default, shows your mounts, staging daemons and nodes on this machine (as root, those of all users). A mount is degraded if it works without a part that has failed. Exits with 1 if any has a problem.",
    )
    .argument("[mountpoint]")
    // KISEKI_DATA_ADDR is ignored here: it is set for mounts.
    .option("--data-addr <host:port>", "show this storage node instead, with the tenant's usage");
  withCredentialsOptions(command)
    .option("--json", "print one JSON object per mount, daemon or node")
    .addHelpText("after", "\nExamples:\n  kiseki status || mail -s 'kiseki has a problem' root\n  kiseki status --data-dir /srv/kiseki")
    .action(async (mountpoint: string | undefined, options: StatusOptions) => {
      if (options.dataAddr !== undefined) {
        if (mountpoint !== undefined) throw new UsageError("give a mountpoint or a node (--data-addr, --data-dir), not both");
        const { nodeStatus } = await import("./node.ts");
        await nodeStatus(options.dataAddr, options);
        return;
      }
      const { status } = await import("./run.ts");
      await status(mountpoint, options);
    });
}
