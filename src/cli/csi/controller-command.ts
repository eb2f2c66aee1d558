/** Declares `kiseki csi controller`. */
import { type Command, Option } from "commander";
import { onDemand } from "../shared/on-demand.ts";

export function registerController(csi: Command): void {
  csi
    .command("controller")
    .description(
      "Create volumes, and issue grants to machines. Give at least one of --provision, --socket and --listen. Several controllers can run at once.",
    )
    .addOption(new Option("--data-addr <host:port>", "storage nodes, comma-separated").env("KISEKI_DATA_ADDR").makeOptionMandatory())
    .addOption(new Option("--credentials <file>", "file from kiseki tenant issuer").env("KISEKI_CREDENTIALS").makeOptionMandatory())
    .option("--provision", "create, expand and delete the volumes of claims, in place of the sidecars csi-provisioner and csi-resizer")
    .option("--socket <path>", "serve the CSI controller calls on this Unix socket, for sidecars")
    .option("--listen <host:port>", "serve the node plugins here; needs the next three options")
    .option("--tls-cert <file>", "certificate of that listener, in PEM; it is reloaded when it changes")
    .option("--tls-key <file>", "private key of the certificate")
    .option("--plugin-account <namespace/name>", "service account of the node plugins")
    .option("--grant-lifetime <time>", "lifetime of a machine's grant; volumes survive a controller's outage of half this time", "12h")
    .option("--revoke-after <time>", "revoke a grant that its machine has not released, this long after the volume's last pod there", "5m")
    .option("--keep-deleted <time>", "how long kiseki namespace undelete can restore a deleted volume; 0 deletes it permanently", "7d")
    .option("--metrics <host:port>", "serve /metrics, /healthz and /readyz over HTTP")
    .option("--service-account-dir <dir>", "directory with the token, ca.crt and namespace for the Kubernetes API (default: the pod's)")
    .addOption(new Option("--log-level <level>", "minimum level to log").choices(["debug", "info", "warn", "error"]).default("info"))
    .addHelpText("after", "\nExample:\n  kiseki csi controller --provision --data-addr node1:9100 --credentials issuer.json")
    .action(onDemand(async () => (await import("./controller.ts")).controllerCommand));
}
