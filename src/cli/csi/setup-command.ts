/** Declares `kiseki csi setup`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerSetup(csi: Command): void {
  csi
    .command("setup")
    .description(
      "Prepare a storage node in a pod. The first run creates its CA and a tenant, and stores an issuer file in a Secret. Later runs change nothing.",
    )
    .requiredOption("--data-dir <dir>", "data directory of the node")
    .requiredOption("--tenant <name>", "name of the tenant")
    .requiredOption("--secret <name>", "Secret to create in the pod's namespace, with the key issuer.json")
    .action(onDemand(async () => (await import("./setup.ts")).runSetup));
}
