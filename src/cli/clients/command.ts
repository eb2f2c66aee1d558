/** Declares `kiseki clients`. */
import type { Command } from "commander";
import { withCaOptions } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import type { ClientsOptions } from "./options.ts";

export function registerClients(program: Command): void {
  withNodeOptions(
    withCaOptions(program.command("clients"), "pki directory of the node: list the clients of all tenants", { connects: true }),
  )
    .description("List the clients of a storage node. Shows the host, namespaces, session age and traffic of each client of the tenant.")
    .option("--json", "print one JSON object per client")
    .addHelpText("after", "\nExample:\n  kiseki clients --data-dir /srv/kiseki")
    .action(async (options: ClientsOptions) => {
      const { clients } = await import("./run.ts");
      await clients(options);
    });
}
