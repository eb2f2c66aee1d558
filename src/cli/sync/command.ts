/** Declares `kiseki sync`. */
import { type Command, Option } from "commander";
import { collect } from "../shared/options/long-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";
import type { GivenRule, SyncCommandOptions } from "./options.ts";

const RULES_HELP = `
A source that is a single file, or a link to one, goes into the destination
directory. Links in a location are followed, unless they are absolute or leave
the namespace. Neither side may contain the other, which the command cannot
check through a re-export such as NFS. A destination that ignores case fails for
the second of two such names.

Patterns are those of rsync, with the prefixes "+ " and "- ". As in rclone,
{a,b} lists alternatives, and --include without any --exclude copies only its
matches. Lists may have CRLF, UTF-16, and comments that start with # or ;.

With --files-from, DIR is only the directory, and DIR/ adds its entries. A
missing path fails, and one below an excluded directory is skipped. --delete
acts only in directories whose entries are selected, and -x applies to each
listed path. An existing destination keeps its owner and mode, unless the list
has the entry ".".

Replacing a directory that is not empty needs --delete. A source counts as empty
if it has only empty directories, excluded files and entries such as lost+found.
--max-delete also counts the files that a directory replaces or that
--delete-before deletes. At a full quota, the command may wait a minute for
garbage collection.

A destination looks like no copy if it would lose a directory with the source's
own name. The same holds if it would lose any top entry, and lacks most top
names of the source; names such as README do not count. If both sides have the
same name, one shared name is enough, and only lost directories count.

With --shard, each task lists every directory and counts its own deletions. A
file is never split, and hard links make each task stat the whole tree.

The action of a JSON object is copy, link, update, delete, fail or summary. The
settings transport, transfer_workers and cache_l1_max apply as for a mount.`;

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
    .option("--force", "with --delete: accept a source without files, and a destination that looks like no copy of it")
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
    .addHelpText("after", RULES_HELP)
    .addHelpText("after", EXAMPLES)
    .action(async (source: string, destination: string, options: Omit<SyncCommandOptions, "rules">) => {
      const { syncCommand } = await import("./run.ts");
      await syncCommand(source, destination, { ...options, rules });
    });
}
