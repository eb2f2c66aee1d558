/** Declares `kiseki stage`, and the hidden commands of its background processes. */
import { type Command, Option } from "commander";
import { MOUNT_OPTIONS, type MountOptionName } from "#common/config/mount-options.ts";
import { onDemand } from "../shared/on-demand.ts";
import { collect, givenLongOptions, type LongOptions, toLongOption } from "../shared/options/long-options.ts";
import { PLACE_HELP } from "../shared/places/syntax.ts";
import type { StageOrder } from "./options.ts";

/** The mount options that also apply to a staging daemon. */
const OPTIONS: readonly MountOptionName[] = [
  "data_addr",
  "tenant",
  "namespace",
  "snapshot",
  "credentials",
  "credentials_command",
  "passphrase_file",
  "passphrase_command",
  "cache_dir",
  "cache_l1_max",
  "cache_l2_max",
  "cache_dir_max",
  "cache_shared",
  "cache_shared_ttl",
  "cache_encryption",
  "transfer_workers",
  "workload",
  "log_level",
  "log_file",
];

const RULES_HELP = `
Several datasets are staged in order, and --timeout covers all of them. The
first failure ends the command, and complete datasets stay staged. A list of
--from-file may have comments that start with #, and NUL between its paths.

With a path in a mount, --daemon uses that mount's address, tenant, namespace
and credentials by default.`;

const OTHER_ACTIONS = ["status", "release", "releaseAll", "deleteKept"];

interface StageOptions extends LongOptions {
  dataset?: string[];
  fromFile?: string[];
  timeout?: string;
  daemon?: boolean;
  verify?: boolean;
  keep?: boolean;
  linkInto?: string;
  protectSnapshot?: boolean;
  deleteKept?: string[];
  status?: boolean;
  release?: string[];
  releaseAll?: boolean;
  pool?: string;
  json?: boolean;
}

export function registerStage(program: Command): void {
  const command = program
    .command("stage")
    .description("Fetch datasets into a cache pool and pin them. They stay in the pool until they are released.")
    .argument("[path...]", `directory or file to stage: ${PLACE_HELP}`)
    .addOption(
      new Option(
        "--dataset <path>",
        "the same as a path; an absolute one outside any mount starts at the root of the pool's tree; repeatable",
      )
        .argParser(collect)
        .conflicts(OTHER_ACTIONS),
    )
    .addOption(
      new Option("--from-file <file>", "stage the paths listed in this file, one per line; - reads standard input")
        .argParser(collect)
        .conflicts(OTHER_ACTIONS),
    )
    .option("--timeout <seconds>", "fail after this time; fetched data is kept for the next attempt")
    .addOption(new Option("--verify", "read the data that is staged already, and fetch what is corrupt").conflicts(OTHER_ACTIONS))
    .option("--daemon", "stage without a mount, and print the pool's id when done; a mount adopts the pool with -o pool_id=ID")
    .addOption(
      new Option("--keep", "stage a snapshot into --cache-shared without a mount, and print the path of each kept pool").conflicts([
        ...OTHER_ACTIONS,
        "daemon",
        "pool",
      ]),
    )
    .option("--link-into <dir>", "with --keep: put a link to each pool into a job's directory; the pool stays as long as the link")
    .option(
      "--protect-snapshot",
      "with --link-into: leave a process until that directory is deleted, so that kiseki snapshot create --keep skips the snapshot",
    )
    .addOption(new Option("--status", "list the pools and their datasets, and your kept pools").conflicts(["release", "releaseAll"]))
    .addOption(
      new Option("--release <path>", "overwrite and delete a staged dataset; repeatable").argParser(collect).conflicts("releaseAll"),
    )
    .option("--release-all", "release all datasets; a staging daemon then deletes its pool and exits")
    .addOption(new Option("--delete-kept <id>", "delete a kept pool that is not in use; repeatable").argParser(collect))
    .option("--pool <id>", "pool to use (default: the tenant's only active pool)")
    .option("--json", "with --status: print one JSON object per pool")
    .addHelpText("after", RULES_HELP);
  for (const option of MOUNT_OPTIONS) if (OPTIONS.includes(option.name)) command.addOption(toLongOption(option));
  command.action(async (paths: string[], options: StageOptions) => {
    const { runStage } = await import("./run.ts");
    const order: StageOrder = {
      given: givenLongOptions(options),
      paths,
      datasets: options.dataset ?? [],
      fromFiles: options.fromFile ?? [],
      timeout: options.timeout,
      daemon: options.daemon === true,
      verify: options.verify === true,
      keep: options.keep === true,
      linkInto: options.linkInto,
      protectsSnapshot: options.protectSnapshot === true,
      deletesKept: options.deleteKept ?? [],
      status: options.status === true,
      releases: options.release ?? [],
      releaseAll: options.releaseAll === true,
      pool: options.pool,
      json: options.json === true,
    };
    await runStage(order);
  });

  // The daemon. Like a mount process, it reads its settings from standard input.
  program
    .command("stage-process", { hidden: true })
    .argument("[what]", "a label for the process list")
    .action(onDemand(async () => (await import("./background.ts")).runStageProcess));
  program
    .command("snapshot-guard", { hidden: true })
    .action(onDemand(async () => (await import("./protect-snapshot.ts")).runSnapshotGuard));
}
