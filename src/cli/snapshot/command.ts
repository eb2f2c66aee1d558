/** Declares `kiseki snapshot`. */
import type { Command } from "commander";
import { withDataDir } from "../shared/options/ca-options.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

const WHOLE_NAMESPACE = "any path in a mounted namespace, or kiseki://NAMESPACE; omit it with --namespace";
const ONE_TREE = "a file or directory in a mount, or kiseki://NAMESPACE/PATH; omit it with --namespace";
const NODE = "--data-addr node1:9100 --tenant acme";
const DEFAULT_TAG = "manual";

/** Every subcommand starts with a path, unless --namespace takes its place. So its arguments shift, and target.ts checks their number. */
function subcommand(parent: Command, name: string, path: string, examples: readonly string[]): Command {
  const command = parent.command(name);
  const usesMount = (): boolean => command.getOptionValue("namespace") === undefined && !/^kiseki:/i.test(command.args[0] ?? "");
  command.argument("[path]", path).option("--namespace <name>", "the namespace, without a mount; a mount supplies the connection options");
  const lines = examples.map((example) => `  kiseki snapshot ${name} ${example}`);
  return withNodeOptions(withDataDir(command), { usesMount }).addHelpText("after", `\nExamples:\n${lines.join("\n")}`);
}

/** The positional arguments that were given. */
function argumentsOf(command: Command): string[] {
  return command.processedArgs.filter((argument) => argument !== undefined);
}

const CREATE_HELP = `
Names that differ only in their final time or number are a series. With
--prefix, the series has all names that begin with it, except the default names
of a longer prefix. A grant's --keep counts only the snapshots of grants, and
the administrator's --keep only the administrator's.`;

const DIFF_HELP = `
Paths are relative to the given directory. A change names its fields: content,
mode, owner, mtime, xattrs and flags. A directory's mtime does not count. Equal
content in other chunks, as after tenant rotate --rewrite, counts as changed. A
live tree that changes meanwhile is not seen at one instant.

Each JSON object has change, path, type, fields and, for a rename, from.`;

const RESTORE_HELP = `
The path need not exist any more. If it is a symbolic link, LINK/ names its
target. The restore keeps the same attributes as kiseki sync, and checks no file
permissions, but refuses a read-only mount. It fails on an immutable file, and
restores no chattr flags and no hard link to a file outside the path. The given
mount stages its affected datasets again, if you may control it.`;

export function registerSnapshot(program: Command): void {
  const snapshot = program.command("snapshot").description("Create, compare, restore and delete snapshots.");

  const create = subcommand(snapshot, "create", WHOLE_NAMESPACE, [
    "/mnt/data v1",
    "/mnt/data --prefix daily- --keep 7",
    `v1 --namespace datasets ${NODE}`,
  ]);
  create
    .description(
      "Create a read-only snapshot of a whole namespace. It has every file that any mount has closed or synced, and copies no data.",
    )
    .argument("[name]", "default: the time in UTC, after any --prefix")
    .option("--keep <n>", "then delete all but the newest n snapshots of its series, except those that are held, mounted or granted")
    .option("--prefix <text>", "the start of the name, and of all names in its series")
    .option("--json", "print JSON")
    .addHelpText("after", CREATE_HELP)
    .action(async () => (await import("./run.ts")).createSnapshotCommand(argumentsOf(create), create.opts()));

  const list = subcommand(snapshot, "list", WHOLE_NAMESPACE, ["/mnt/data", `--namespace datasets ${NODE}`]);
  list
    .description("List the snapshots of a namespace, oldest first.")
    .option("--json", "print one JSON object per snapshot")
    .action(async () => (await import("./run.ts")).listSnapshotsCommand(argumentsOf(list), list.opts()));

  const diff = subcommand(snapshot, "diff", ONE_TREE, ["/mnt/data v1", "/mnt/data/train v1 v2", `v1 --namespace datasets ${NODE}`]);
  diff
    .description("List the changes since a snapshot. It shows added, changed, deleted and renamed paths, and fetches no chunk.")
    .argument("[name]", "the snapshot to start from (required)")
    .argument("[other]", "the snapshot to compare it with; default: the live tree")
    .option("--json", "print one JSON object per change")
    .addHelpText("after", DIFF_HELP)
    .action(async () => (await import("./diff.ts")).diffCommand(argumentsOf(diff), diff.opts()));

  const restore = subcommand(snapshot, "restore", ONE_TREE, ["/mnt/data/train v1", `kiseki://datasets/train v1 ${NODE}`]);
  restore
    .description(
      "Make a file or directory equal to its state in a snapshot. Newer files in it are deleted. It first creates a snapshot of the present state, and moves no chunks.",
    )
    .argument("[name]", "the snapshot (required)")
    .option("--no-undo", "do not create that snapshot first")
    .addHelpText("after", RESTORE_HELP)
    .option("--json", "print JSON")
    .action(async () => (await import("./restore.ts")).restoreCommand(argumentsOf(restore), restore.opts()));

  const hold = subcommand(snapshot, "hold", WHOLE_NAMESPACE, ["/mnt/data v1", `v1 --tag paper-2026 --namespace datasets ${NODE}`]);
  hold
    .description("Protect a snapshot from deletion. The node refuses to delete it, or its namespace, until every hold is released.")
    .argument("[name]", "the snapshot (required)")
    .option("--tag <tag>", "names the hold; a snapshot can have several", DEFAULT_TAG)
    .option("--json", "print JSON")
    .action(async () => (await import("./run.ts")).holdSnapshotCommand(argumentsOf(hold), hold.opts()));

  const release = subcommand(snapshot, "release", WHOLE_NAMESPACE, ["/mnt/data v1", `v1 --tag paper-2026 --namespace datasets ${NODE}`]);
  release
    .description("Release a hold on a snapshot.")
    .argument("[name]", "the snapshot (required)")
    .option("--tag <tag>", "the hold to release", DEFAULT_TAG)
    .option("--json", "print JSON")
    .action(async () => (await import("./run.ts")).releaseSnapshotCommand(argumentsOf(release), release.opts()));

  const remove = subcommand(snapshot, "delete", WHOLE_NAMESPACE, ["/mnt/data v1", `v1 --namespace datasets ${NODE}`]);
  remove
    .description("Delete a snapshot, unless it is mounted or held. The node frees its space in the background.")
    .argument("[name]", "the snapshot (required)")
    .option("--force", "also delete a mounted snapshot; its mounts then fail to read what they have not cached")
    .option("--json", "print JSON")
    .action(async () => (await import("./run.ts")).deleteSnapshotCommand(argumentsOf(remove), remove.opts()));
}
