/** Declares `kiseki tenant issuer`, `grant`, `grants` and `revoke`. */
import { type Command, Option } from "commander";
import type { Effect } from "../shared/connect/choose-node.ts";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions, withRequiredCa } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import { UsageError } from "../shared/usage-error.ts";

const CA = "pki directory in a node's data directory; with --data-addr, a copy of it. An issuer's --credentials need none";

/** If the last value counted, as for other options, the first label's grants would stay valid. */
function onlyOne(what: "label" | "user"): (text: string, before: string | undefined) => string {
  return (text, before) => {
    if (before !== undefined && before !== text) throw new UsageError(`--${what} takes one value; run the command once for each ${what}`);
    return text;
  };
}

export function registerGrants(tenant: Command): void {
  const declare = (name: string, effect: Effect, { connects = false } = {}): Command =>
    withNodeOptions(withCaOptions(tenant.command(name), CA, { connects }), {
      optional: true,
      namesTenant: true,
      usesDirectory: !connects,
      effect: () => effect,
    }).argument("<name>");
  withRequiredCa(tenant.command("issuer"))
    .description(
      "Create an issuer of a tenant's grants. Its file takes the place of --ca for grants and the limits of namespaces. It reaches all of the tenant's data, but cannot shred it.",
    )
    .argument("<name>")
    .requiredOption(
      "--credentials <file>",
      "credentials file of the tenant or of an earlier issuer; the new file has its key and passphrase",
    )
    .option("--expires <time>", "validity, such as 90d", "365d")
    .option("--label <text>", "name of the issuer in kiseki tenant list and in the audit log")
    .requiredOption("--out <file>", "credentials file to create (mode 0600), or - for standard output")
    .option("--json", "describe the issuer as JSON")
    .action(onDemand(async () => (await import("./issuer.ts")).createIssuerCommand));
  declare("grant", "changes", { connects: true })
    .description("Issue credentials that are limited to some namespaces and expire. The node must be running.")
    .requiredOption(
      "--namespace <name>",
      "NAME or NAME:rw for read-write, NAME:ro for read-only, or NAME@SNAPSHOT; repeat it or use commas for several",
      (text: string, before: string[] = []) => [...before, text],
    )
    .option("--read-only", "make all namespaces read-only")
    .option("--snapshot <name>", "allow only this snapshot of the one namespace")
    .option("--snapshots", "allow creating snapshots of the read-write namespaces, and deleting those that grants have created")
    .requiredOption("--expires <time>", "validity, such as 90m, 48h or 30d")
    .option("--label <text>", "names the grant's user or job in kiseki tenant grants and in the audit log")
    .requiredOption("--out <file>", "credentials file to create (mode 0600), or - for standard output")
    .option("--json", "describe the grant as JSON")
    .action(onDemand(async () => (await import("./grant.ts")).grantCommand));
  declare("grants", "reads")
    .description("List a tenant's grants that have not expired.")
    .option("--json", "print one JSON object per grant")
    .action(onDemand(async () => (await import("./grants.ts")).listGrantsCommand));
  declare("revoke", "changes")
    .description("Revoke certificates, issuers or grants. Running nodes close their connections within seconds.")
    .option("--serial <serial...>", "serial numbers, as shown by kiseki tenant list or kiseki tenant grants")
    .option("--label <text>", "revoke all grants with this label; a final * stands for any text, as in 'alice@*'", onlyOne("label"))
    .addOption(
      new Option("--user <name>", "revoke a user's grants: those with the label NAME or NAME@...")
        .argParser(onlyOne("user"))
        .conflicts("label"),
    )
    .option("--all", "revoke all certificates, issuers and grants of the tenant; kiseki tenant renew issues a new certificate")
    .option("--force", "accept a serial number that was not issued to this tenant")
    .option("--keep-grants", "with the --serial of an issuer: leave its grants valid")
    .action(onDemand(async () => (await import("./revoke.ts")).revokeTenantCommand));
}
