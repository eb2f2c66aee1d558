/** Declares `kiseki tenant`. */
import type { Command } from "commander";
import type { Effect } from "../shared/connect/choose-node.ts";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions, withDataDir, withRequiredCa } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import { withStoreOptions } from "../shared/options/store-options.ts";
import { registerGrants } from "./grant-commands.ts";
import type { TenantLimitOptions, TenantShredOptions } from "./options.ts";

function effectOfLimit(command: Command): Effect {
  const { bytes, inodes, namespaces } = command.opts<TenantLimitOptions>();
  return (bytes ?? inodes ?? namespaces) === undefined ? "reads" : "changes";
}

export function registerTenant(program: Command): void {
  const tenant = program.command("tenant").description("Create and manage tenants, their keys and limits.");
  withRequiredCa(tenant.command("create"))
    .description("Create a tenant. Writes its key-encryption key and client certificate to a credentials file.")
    .argument("<name>")
    .requiredOption(
      "--out <file>",
      "credentials file to create (mode 0600), or - for standard output; an existing file is never overwritten",
    )
    .option("--passphrase", "prompt for a passphrase to encrypt the key-encryption key")
    .option("--passphrase-file <file>", "read that passphrase from the first line of this file")
    .option("--passphrase-command <command>", "read that passphrase from the output of this shell command")
    .option("--days <n>", "validity of the certificate in days", "3650")
    .action(onDemand(async () => (await import("./run.ts")).createTenantCommand));
  withRequiredCa(tenant.command("list"))
    .description("List tenants, their certificates and issuers.")
    .option("--json", "print one JSON object per certificate")
    .action(onDemand(async () => (await import("./run.ts")).listTenantsCommand));
  withRequiredCa(tenant.command("renew"))
    .description(
      "Issue a new certificate for a tenant. The encryption keys do not change. The old certificate stays valid until it expires or is revoked.",
    )
    .argument("<name>")
    .requiredOption("--credentials <file>", "credentials file to update; its passphrase is not needed")
    .option("--days <n>", "validity of the new certificate in days", "3650")
    .option("--from-issuer", "accept a copy of an issuer's file, and turn it into the tenant's own credentials")
    .action(onDemand(async () => (await import("./credentials.ts")).renewTenantCommand));
  registerGrants(tenant);
  withNodeOptions(
    withDataDir(tenant.command("rotate"))
      .description("Rotate a tenant's data key. New data is encrypted with the new key. The node must be running.")
      .argument("<name>"),
    { namesTenant: true },
  )
    .option(
      "--rewrite",
      "re-encrypt existing data with the newest key while mounts keep running; creates a key unless the newest is from rotate or replace-key",
    )
    .option("--rate <size>", "rate limit of --rewrite in bytes per second", "100M")
    .option("--json", "with --rewrite: print the result as JSON")
    .action(onDemand(async () => (await import("./rotate.ts")).rotateTenantCommand));
  const replaceKey = withCaOptions(tenant.command("replace-key"), "pki directory of a node; required without --data-dir", {
    required: true,
    connects: true,
  });
  withNodeOptions(replaceKey, { optional: true, namesTenant: true })
    .description(
      "Replace a tenant's key-encryption key. Revokes all of its credentials, so it refuses while the tenant has mounts. Then kiseki tenant rotate --rewrite moves the existing data to the new key. The node must be running.",
    )
    .argument("<name>")
    .requiredOption("--out <file>", "credentials file to create (mode 0600); give the same file to resume an interrupted command")
    .option("--new-passphrase-file <file>", "file whose first line is the new file's passphrase (default: that of the old file)")
    .option("--new-passphrase-command <command>", "shell command that prints the new file's passphrase")
    .option("--days <n>", "validity of the new certificate in days", "3650")
    .option("--force", "cut off the tenant's mounts, such as a thief's; they lose their unflushed writes")
    .action(onDemand(async () => (await import("./replace-key.ts")).replaceKeyCommand));
  withNodeOptions(tenant.command("limit"), { optional: true, namesTenant: true, effect: effectOfLimit })
    .description(
      "Set or show the quota of a tenant or a namespace. A running node applies a change within a second. With --data-addr, also shows the usage.",
    )
    .argument("<name>")
    .option("--data-dir <dir>", "data directory of the node, on this host")
    .option(
      "--ca <dir>",
      "pki directory of a node; needed to set limits with --data-addr, except those of a --namespace with an issuer's --credentials",
    )
    .option("--namespace <name>", "set or show the quota of this namespace instead of the whole tenant's")
    .option("--bytes <size>", "limit on deduplicated chunks and records, such as 10T, or none")
    .option("--inodes <n>", "limit on files and directories, such as 50M, or none")
    .option("--namespaces <n>", "limit on namespaces, such as 100, or none")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./limit.ts")).limitTenantCommand));
  const place = tenant
    .command("place")
    .description("Set or show a tenant's object store. It can be set only once, before the tenant's first use.")
    .argument("<name>")
    .requiredOption("--data-dir <dir>", "data directory of a node on this host; in a cluster, that node must be running")
    .option("--chunks <place>", "object store to set: s3://BUCKET/PREFIX or rados://POOL/NAMESPACE");
  withStoreOptions(place, { isForAllNodes: true }).action(onDemand(async () => (await import("./place.ts")).placeTenantCommand));
  tenant
    .command("passphrase")
    .description("Change the passphrase of a credentials file. Also adds or removes a passphrase.")
    .argument("<file>", "credentials file to update")
    .option("--passphrase-file <file>", "file whose first line is the current passphrase")
    .option("--passphrase-command <command>", "shell command that prints the current passphrase")
    .option("--new-passphrase-file <file>", "file whose first line is the new passphrase")
    .option("--new-passphrase-command <command>", "shell command that prints the new passphrase")
    .option("--remove", "store the key-encryption key without a passphrase")
    .action(onDemand(async () => (await import("./credentials.ts")).passphraseCommand));
  withNodeOptions(
    withCaOptions(tenant.command("shred"), "pki directory of a node: authenticate with a one-time certificate instead of --credentials", {
      connects: true,
    }),
    { namesTenant: true },
  )
    .description("Destroy a tenant's keys permanently. Its data can never be decrypted again, and its name cannot be reused.")
    .argument("<name>")
    .option("--yes", "do not ask for confirmation")
    .action(async (name: string, options: TenantShredOptions, command: Command) => {
      const { shredTenantCommand } = await import("./shred.ts");
      await shredTenantCommand(name, options, (option) => command.getOptionValueSource(option) === "cli");
    });
}
