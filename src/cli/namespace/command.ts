/** Declares `kiseki namespace`. */
import { type Command, Option } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withCaOptions, withDataDir } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import type { ListNamespacesOptions } from "./options.ts";

export function registerNamespace(program: Command): void {
  const namespace = program.command("namespace").description("Create and manage the namespaces of a tenant.");
  const subcommand = (name: string): Command => withNodeOptions(withDataDir(namespace.command(name)));
  withNodeOptions(
    withCaOptions(namespace.command("create"), "pki directory of a node; needed to set limits, unless the credentials are an issuer's", {
      connects: true,
    })
      .description("Create an empty namespace. Without --owner or --mode, its root directory belongs to the user who first mounts it.")
      .argument("<name>"),
  )
    .option("--owner <user:group>", "owner of the root directory, as for chown, by name or ID; with --mode alone, yourself")
    .option("--mode <octal>", "permissions of the root directory, such as 2770; with --owner alone, 755")
    .option("--bytes <size>", "limit on deduplicated chunks and records, such as 10T")
    .option("--inodes <n>", "limit on files and directories, such as 5M")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./create.ts")).createNamespaceCommand));
  subcommand("list")
    .description("List the namespaces.")
    .addOption(
      new Option("-l, --long", "also show each one's bytes, files and directories, limits, snapshots and trash").conflicts("deleted"),
    )
    .option("--deleted", "list the deleted namespaces that can still be restored, and until when")
    .option("--json", "print one JSON object per namespace")
    .action(async (options: ListNamespacesOptions) => {
      if (options.long === true) await (await import("./list-usage.ts")).listUsageCommand(options);
      else await (await import("./run.ts")).listNamespacesCommand(options);
    });
  subcommand("rename")
    .description("Rename a namespace. Running mounts are not affected.")
    .argument("<name>")
    .argument("<new-name>")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./run.ts")).renameNamespaceCommand));
  subcommand("delete")
    .description(
      "Delete a namespace. If it is mounted or not empty, you must type its name to confirm, and kiseki namespace undelete can restore it until --keep expires.",
    )
    .argument("<name>")
    .option("--keep <time>", "how long it can be restored, with a unit, such as 12h or 30d; 0 deletes it permanently", "7d")
    .option("--force", "do not ask for confirmation")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./run.ts")).deleteNamespaceCommand));
  subcommand("undelete")
    .description("Restore a deleted namespace with its files.")
    .argument("<name>")
    .option("--json", "print JSON")
    .action(onDemand(async () => (await import("./run.ts")).undeleteNamespaceCommand));
}
