/** Declares `kiseki sync`. */
import { type Command, Option } from "commander";
import { collect } from "../shared/options/long-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import type { GivenRule, SyncCommandOptions } from "./options.ts";

const EXAMPLES = `
Examples:
  kiseki sync /lustre/imagenet kiseki://datasets/imagenet
  kiseki sync kiseki://datasets@v1/imagenet /local/nvme/imagenet --verify`;

export function registerSync(program: Command): void {
  const rules: GivenRule[] = [];
  const filter = (flags: string, description: string, ruleOf: (text: string) => GivenRule): Option =>
    new Option(flags, description).argParser((text: string, before: string[] | undefined) => {
      rules.push(ruleOf(text));
      return collect(text, before);
    });
  const command = program
    .command("sync")
    .description(
      "Copy a directory into, out of or between namespaces. It needs no mount. Unchanged files are skipped, and an interrupted run resumes. Exits with 0 when the copy is complete and durable.",
    )
    .argument("<source>", "a local directory, or kiseki://NAMESPACE[@SNAPSHOT]/PATH")
    .argument("<destination>", "a local directory, or kiseki://NAMESPACE/PATH; created if it is missing")
    .option("-a, --archive", "no effect: attributes and links are always copied, as by rsync -aHAX")
    .option("--delete", "delete what the source does not have, after everything was copied and verified without a failure")
    .option(
      "--delete-before",
      "like --delete, but first; also delete the old versions of changed files, if the result fits only without them",
    )
    .option("--max-delete <n>", "delete nothing, and fail, if more than n files and directories would be deleted")
    .option(
      "--trash-days <days>",
      "keep deleted and replaced files in the namespace's trash this long; 0 frees their space (default: as its mounts do)",
    )
    .option("--force", "with --delete: accept a source without files")
    .option("-c, --checksum", "compare the content of files instead of their times")
    .addOption(new Option("--verify", "afterwards, read everything back and compare it with the source").conflicts("dryRun"))
    .option("-n, --dry-run", "list the changes without making them")
    .addOption(
      filter("--include <pattern>", "copy the paths that match; repeatable, and the first matching rule decides", (pattern) => ({
        includes: true,
        pattern,
      })),
    )
    .addOption(
      filter("--exclude <pattern>", "neither copy nor delete the paths that match; repeatable", (pattern) => ({
        includes: false,
        pattern,
      })),
    )
    .addOption(
      filter("--exclude-from <file>", "read such patterns from a file, one on each line; - is standard input", (file) => ({ file })),
    )
    .option("--files-from <file>", "copy only the paths in this file, one on each line and relative to the source; - is standard input")
    .option("-r, --recursive", "with --files-from: also copy everything below the listed directories")
    .option("-0, --from0", "the entries of both kinds of file end in NUL, as from find -print0")
    .option("-x, --one-file-system", "neither copy nor delete the content of other filesystems below the two directories")
    .option("--shard <i/n>", "copy only part I of N, counted from 1; the parts can run at once on different machines")
    .option("--bwlimit <rate>", "content per second, such as 500M; a bare number is in KiB")
    .option("-v, --verbose", "list each change")
    .option("--json", "print one JSON object per change and per failure, and a summary");
  withNodeOptions(command, { optional: true })
    .addHelpText("after", EXAMPLES)
    .action(async (source: string, destination: string, options: Omit<SyncCommandOptions, "rules">) => {
      const { syncCommand } = await import("./run.ts");
      await syncCommand(source, destination, { ...options, rules });
    });
}
