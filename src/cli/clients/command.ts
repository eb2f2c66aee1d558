/** Declares `kiseki clients`. */
import { type Command, Option } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import { GROUPINGS, ORDERS } from "./options.ts";

export function registerClients(program: Command): void {
  withNodeOptions(
    withCaOptions(program.command("clients"), "pki directory of the node: list the clients of all tenants", { connects: true }),
    { effect: () => "reads" },
  )
    .description(
      "List the clients of a node or cluster, the busiest first. Shows the host, grant label, namespaces and traffic of each client of the tenant, and who waits for whose lock.",
    )
    .option("--watch", "show a live table of the requests, bytes and owner's CPU time per second")
    .addOption(
      new Option("--by <group>", "show the rates, summed for each group; a job is a label without its machine's name").choices(GROUPINGS),
    )
    .addOption(new Option("--sort <rate>", "rank by this rate; load combines the others").choices(ORDERS).default("load"))
    .option("--interval <time>", "seconds over which the rates are measured", "1")
    .addOption(new Option("--count <n>", "watch, and exit after this many tables").implies({ watch: true }))
    .option("--top <n>", "number of rows (default: all, or with --watch as many as fit the terminal)")
    .option("--json", "print one JSON object per client or group")
    .addHelpText(
      "after",
      "\nExamples:\n  kiseki clients --data-dir /srv/kiseki\n  kiseki clients --data-dir /srv/kiseki --watch --by job --count 3",
    )
    .action(onDemand(async () => (await import("./run.ts")).clients));
}
