/** Declares `kiseki certificate`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions, withRequiredCa } from "../shared/options/ca-options.ts";
import { withStoreOptions } from "../shared/options/store-options.ts";

const OUT = [
  "--out <file>",
  "PEM file to create (mode 0600), with the key, the certificate and the CA certificate; - is standard output",
] as const;

export function registerCertificate(program: Command): void {
  const certificate = program
    .command("certificate")
    .description("Manage dashboard certificates, and replace the CA.")
    .addHelpText(
      "after",
      `
Examples:
  kiseki certificate page node1 10.0.0.5 --data-dir /srv/kiseki --out page.pem
  kiseki certificate operator alice --data-dir /srv/kiseki --out alice.pem
  openssl pkcs12 -export -in alice.pem -out alice.p12       # for import into a browser`,
    );
  withRequiredCa(certificate.command("page"))
    .description("Issue a server certificate for a dashboard. Pass it to --http-certificate.")
    .argument("<host...>", "host names and addresses that browsers use for the dashboard")
    .requiredOption(...OUT)
    .option("--days <n>", "validity in days", "825")
    .action(onDemand(async () => (await import("./run.ts")).pageCertificateCommand));
  withRequiredCa(certificate.command("operator"))
    .description(
      "Issue a client certificate for a person or Prometheus. It gives access to every dashboard of the cluster, but not to tenant data.",
    )
    .argument("<name>", "name of the person or service, which browsers display")
    .requiredOption(...OUT)
    .option("--days <n>", "validity in days", "365")
    .action(onDemand(async () => (await import("./run.ts")).operatorCertificateCommand));
  withRequiredCa(certificate.command("revoke"))
    .description(
      "Revoke an operator certificate. Dashboards of nodes reject it within seconds. Dashboards of mounts accept it until it expires.",
    )
    .argument("<serial>", "serial number, as printed by kiseki certificate operator")
    .action(async (serial: string, options: { ca: string }) => {
      const { revokeCertificateCommand } = await import("./run.ts");
      await revokeCertificateCommand(serial, options.ca);
    });
  const replaceCa = withCaOptions(certificate.command("replace-ca"), "pki directory in the data directory of a single node")
    .description(
      "Replace the CA of stopped nodes. Every earlier certificate becomes invalid, and kiseki tenant renew gives a credentials file a new one. No data is rewritten.",
    )
    .option("--cluster <file>", "cluster file to change; all nodes must use it from now on");
  withStoreOptions(replaceCa).action(onDemand(async () => (await import("./replace-ca.ts")).replaceCaCommand));
}
