/** Declares `kiseki fsck`. */

import { type Command, Option } from "commander";
import { passphraseCommandOption } from "../shared/options/node-options.ts";
import type { FsckOptions } from "./options.ts";

export function registerFsck(program: Command): void {
  program
    .command("fsck")
    .description(
      "Check a mounted namespace for corruption. Verifies every record, name and count, also in its snapshots, while the namespace stays in use. Exits with 1 if it finds corruption.",
    )
    .argument("<mountpoint>", "a kiseki mount, or a file or directory in it")
    .argument("[path]", "report only problems at or below this path: MOUNTPOINT/train, /train or train")
    .option("--data", "also fetch, decrypt and verify all file content")
    .option("--no-snapshots", "skip the snapshots, each of which takes as long as the namespace's metadata")
    .option("--repair", "correct wrong counts, delete dangling names, and move orphaned files to lost+found")
    .addOption(new Option("--credentials <file>", "credentials file of the tenant (default: the mount's)").env("KISEKI_CREDENTIALS"))
    .option("--credentials-command <command>", "shell command that prints a credentials file")
    .addOption(
      new Option("--passphrase-file <file>", "file whose first line is the passphrase of the credentials").env("KISEKI_PASSPHRASE_FILE"),
    )
    .addOption(passphraseCommandOption())
    .option("--json", "print one JSON object per problem, and a summary")
    .addHelpText("after", "\nExample:\n  kiseki fsck /mnt/data --data")
    .action(async (mountpoint: string, path: string | undefined, options: FsckOptions, command: Command) => {
      // The environment is one of the layers that fsckCommand reads.
      const typed = (key: "passphraseFile" | "passphraseCommand") =>
        command.getOptionValueSource(key) === "cli" ? options[key] : undefined;
      const { fsckCommand } = await import("./run.ts");
      await fsckCommand(mountpoint, path, {
        ...options,
        passphraseFile: typed("passphraseFile"),
        passphraseCommand: typed("passphraseCommand"),
      });
    });
}
