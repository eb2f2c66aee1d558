/** Declares `kiseki policy`. */
import type { Command } from "commander";
import { onDemand } from "../shared/on-demand.ts";
import { withNodeOptions } from "../shared/options/node-options.ts";

const NAMESPACE_OPTION = ["--namespace <name>", "select the level of this namespace"] as const;
const WORKLOAD_OPTION = ["--workload <name>", "select the level of mounts with -o workload=NAME"] as const;

function withDirectory(command: Command): Command {
  return command
    .requiredOption("--data-dir <dir>", "data directory of the node")
    .option("--tenant <name>", "select the level of this tenant (default: the cluster level)")
    .option(...NAMESPACE_OPTION)
    .option(...WORKLOAD_OPTION);
}

const KEYS_HELP = `
Keys:
  cache_enabled           true or false: allow caching in memory and on disk (default: true)
  allowed_modes           allowed values of cache_mode, from pinned,organic,bypass (default: all)
  mode                    default cache_mode (default: organic)
  max_cache_bytes         default and limit of cache_l2_max, such as 10G (unset: 50G, and no limit)
  max_node_cache_bytes    size limit of all disk caches in one cache_dir (default: 80 % of the filesystem)
  metadata_ttl_ms         maximum age of cached names and attributes: milliseconds, or a time (default: 5s). A longer one saves requests, but a disconnected mount shows older metadata
  max_disconnect_seconds  how long a mount waits for a node before it wipes its caches: seconds, or a time (default: 5m)
  key_health_interval_ms  interval between key checks: milliseconds, or a time (default: 30s)
  staging_enabled         true or false: allow kiseki stage (default: true)
  trash_days              default number of days that deleted files stay in .kiseki/trash; 0 disables the trash (default: 0). The most specific level wins, even with a larger value
  encryption_required     true or false: encrypt disk caches despite cache_encryption=off (default: false)
  wipe_required           true or false: keep no dataset after its mount, despite cache_shared (default: false)`;

const JSON_OPTION = ["--json", "print JSON"] as const;

export function registerPolicy(program: Command): void {
  const policy = program
    .command("policy")
    .description(
      "Manage the cache policy of clients. Its levels are cluster, tenant, namespace and workload. Each level can only narrow the levels above it.",
    );
  withDirectory(policy.command("set").description("Set keys at one level. The change applies to mounts that start afterwards."))
    .argument("<key=value...>", "settings, such as max_cache_bytes=10G metadata_ttl_ms=1s allowed_modes=organic,bypass")
    .addHelpText("after", KEYS_HELP)
    .action(onDemand(async () => (await import("./run.ts")).setPolicyCommand));
  withDirectory(policy.command("unset").description("Remove keys from one level. The values of the levels above apply again."))
    .argument("<key...>")
    .action(onDemand(async () => (await import("./run.ts")).unsetPolicyCommand));
  withDirectory(policy.command("get").description("Print the keys set at one level, or at all levels."))
    .option(...JSON_OPTION)
    .action(onDemand(async () => (await import("./run.ts")).getPolicyCommand));
  withNodeOptions(policy.command("show-effective").description("Print the policy that results from all levels."), { optional: true })
    .option("--data-dir <dir>", "read the policy from the node's data directory; --tenant then selects a level")
    .option(...NAMESPACE_OPTION)
    .option(...WORKLOAD_OPTION)
    .option(...JSON_OPTION)
    .action(onDemand(async () => (await import("./run.ts")).showEffectiveCommand));
}
