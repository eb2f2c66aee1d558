/** Declares `kiseki fsck`. */

import { type Command, Option } from "commander";
import { withDataDir } from "../shared/options/ca-options.ts";
import { completeNodeOptions, passphraseCommandOption } from "../shared/options/node-options.ts";
import { namesLocation, PLACE_HELP } from "../shared/places/syntax.ts";
import type { FsckOptions } from "./options.ts";

export function registerFsck(program: Command): void {
  withDataDir(program.command("fsck"))
    .description(
      "Check a namespace for corruption. Verifies every record, name and count, also in its snapshots, while the namespace stays in use. Exits with 1 if it finds corruption.",
    )
    .argument("<mountpoint>", PLACE_HELP)
    .argument("[path]", "report only problems at or below this path: MOUNTPOINT/train, /train or train")
    .option("--data", "also fetch, decrypt and verify all file content")
    .option("--no-snapshots", "skip the snapshots, each of which takes as long as the namespace's metadata")
    .option("--repair", "correct wrong counts, delete dangling names, and move orphaned files to lost+found")
    .addOption(new Option("--data-addr <host:port>", "for a location: storage nodes, comma-separated").env("KISEKI_DATA_ADDR"))
    .addOption(new Option("--tenant <name>", "for a location: tenant whose default credentials file is used").env("KISEKI_TENANT"))
    .addOption(new Option("--credentials <file>", "credentials file of the tenant (default: the mount's)").env("KISEKI_CREDENTIALS"))
    .option("--credentials-command <command>", "shell command that prints a credentials file")
    .addOption(
      new Option("--passphrase-file <file>", "file whose first line is the passphrase of the credentials").env("KISEKI_PASSPHRASE_FILE"),
    )
    .addOption(passphraseCommandOption())
    .option("--json", "print one JSON object per problem, and a summary")
    .addHelpText("after", "\nExamples:\n  kiseki fsck /mnt/data --data\n  kiseki fsck kiseki://datasets/train")
    .action(async (mountpoint: string, path: string | undefined, options: FsckOptions, command: Command) => {
      if (namesLocation(mountpoint)) {
        if (path !== undefined) command.error("error: a location takes no second path; write kiseki://NAMESPACE/PATH");
        await completeNodeOptions(command);
        const { fsckLocation } = await import("./location.ts");
        return await fsckLocation(mountpoint, command.opts());
      }
      // The environment is one of the layers that fsckCommand reads.
      const typed = (key: "passphraseFile" | "passphraseCommand") =>
        command.getOptionValueSource(key) === "cli" ? options[key] : undefined;
      const { fsckCommand } = await import("./run.ts");
      await fsckCommand(
        mountpoint,
        path,
        {
          ...options,
          passphraseFile: typed("passphraseFile"),
          passphraseCommand: typed("passphraseCommand"),
        },
        command.getOptionValueSource("dataDir") === "cli" ? command.getOptionValue("dataAddr") : null,
      );
    });
}
