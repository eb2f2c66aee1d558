/** Declares `kiseki transports`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { addFabricFlags } from "../shared/options/fabric-flags.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

export function registerTransports(program: Command): void {
  const transports = program
    .command("transports")
    .description("List the available transports and fabrics. With --data-addr, tests each one against the node.");
  withNodeOptions(transports, { optional: true })
    .option(
      "--fabric-interface <address>",
      "local IP address on the fabric, or a device such as mlx5_0 (default: the address of the connection to the node)",
    )
    .option("--json", "print one JSON object per transport")
    .action(onDemand(async () => (await import("./run.ts")).transportsCommand));
  addFabricFlags(transports);
}
