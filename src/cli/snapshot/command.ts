/** Declares `kiseki snapshot`. */
import type { Command } from "commander";
import type { CreateSnapshotOptions, SnapshotOptions } from "./options.ts";

function withMountCredentials(command: Command): Command {
  return command
    .option("--credentials <file>", "credentials file (default: that of the mount)")
    .option("--credentials-command <command>", "shell command that prints a credentials file")
    .option("--passphrase-file <file>", "file whose first line is the passphrase of the credentials")
    .option("--passphrase-command <command>", "shell command that prints the passphrase of the credentials");
}

export function registerSnapshot(program: Command): void {
  const snapshot = program.command("snapshot").description("Create, list and delete the snapshots of a mounted namespace.");
  withMountCredentials(snapshot.command("create"))
    .description(
      "Create a read-only snapshot of a whole namespace. It has every file that any mount has closed or synced, and copies no data.",
    )
    .argument("<mountpoint>", "the mount, or any path in the namespace")
    .argument("[name]", "default: the time in UTC, after any --prefix")
    .option("--keep <n>", "then delete the oldest snapshots until this many remain")
    .option("--prefix <text>", "--keep counts and deletes only snapshots whose names begin with this")
    .option("--json", "print JSON")
    .addHelpText("after", "\nExamples:\n  kiseki snapshot create /mnt/data v1\n  kiseki snapshot create /mnt/data --prefix daily- --keep 7")
    .action(async (mountpoint: string, name: string | undefined, options: CreateSnapshotOptions) => {
      const { createSnapshotCommand } = await import("./run.ts");
      await createSnapshotCommand(mountpoint, name, options);
    });
  withMountCredentials(snapshot.command("list"))
    .description("List the snapshots of a namespace, oldest first.")
    .argument("<mountpoint>", "the mount, or any path in the namespace")
    .option("--json", "print one JSON object per snapshot")
    .addHelpText("after", "\nExample:\n  kiseki snapshot list /mnt/data")
    .action(async (mountpoint: string, options: SnapshotOptions) => {
      const { listSnapshotsCommand } = await import("./run.ts");
      await listSnapshotsCommand(mountpoint, options);
    });
  withMountCredentials(snapshot.command("delete"))
    .description("Delete a snapshot. The node frees its space in the background, and its mounts fail to read what they have not cached.")
    .argument("<mountpoint>", "the mount, or any path in the namespace")
    .argument("<name>")
    .option("--json", "print JSON")
    .addHelpText("after", "\nExample:\n  kiseki snapshot delete /mnt/data v1")
    .action(async (mountpoint: string, name: string, options: SnapshotOptions) => {
      const { deleteSnapshotCommand } = await import("./run.ts");
      await deleteSnapshotCommand(mountpoint, name, options);
    });
}
