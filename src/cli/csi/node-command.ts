/** Declares `kiseki csi node`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { collect } from "../shared/options/long-options.ts";
import { addSurvivalOptions } from "./survival-options.ts";

export function registerNode(csi: Command): void {
  const command = csi
    .command("node")
    .description(
      "Mount the volumes of this machine's pods. This node plugin registers itself with the kubelet, and takes over the mounts of an earlier one.",
    )
    .requiredOption("--node-name <name>", "this machine's name in Kubernetes")
    .requiredOption("--data-addr <addresses>", "storage nodes, as HOST:PORT[,HOST:PORT...]", collect)
    .option("--controller <url>", "https:// URL of the controller, for grants and events; without it, each volume needs a Secret")
    .option("--controller-ca <file>", "certificate of the CA that signed the controller's")
    .option("--token-file <file>", "service account token that proves this machine to the controller")
    .option("--state-dir <dir>", "directory for the volumes' grants and records; it must be on tmpfs", "/run/kiseki/csi")
    .option("--cache-dir <dir>", "directory of the volumes' disk caches", "/var/cache/kiseki/pools")
    .option(
      "--cache-max <size>",
      "size limit of all disk caches together, and separately of those in -o cache_shared; a volume without datasets gets a quarter by default",
      "50G",
    )
    .option("--memory-cache-max <size>", "largest cache_l1_max of a volume, and of a pod's inline volumes together", "1G")
    .option("--max-volumes <count>", "most volumes that this machine mounts at one time", "100")
    .option("--max-inline-volumes <count>", "most inline volumes of one Kubernetes namespace on this machine", "32")
    .option(
      "--inline-cache-max <size>",
      "largest disk cache of an inline volume, and most that those of one Kubernetes namespace pin together (default: half of --cache-max)",
    )
    .option("--no-inline-volumes", "refuse new inline volumes")
    .option("-o <options>", "mount options for every volume, comma-separated; they override a volume's own", collect)
    .option("--metrics <address>", "serve Prometheus metrics at http://HOST:PORT/metrics")
    .option("--log-level <level>", "minimum level to log: trace, debug, info, warn, error or fatal", "info");
  addSurvivalOptions(command);
  command.action(onDemand(async () => (await import("./node.ts")).runNode));
}
