/** Implements `kiseki csi node`. */
import { resolve } from "node:path";
import { ConfigError } from "#common/config/config-error.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions, KEPT_TTL_MS } from "#common/config/mount-config.ts";
import { type MountOptionName, parseMountWords } from "#common/config/mount-options.ts";
import { createLogger } from "#common/log.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { Survival } from "#csi/holder/survival.ts";
import { ControllerClient } from "#csi/machine-api/client.ts";
import type { ProgressFormat } from "#csi/node/datasets.ts";
import type { KeptPoolSettings } from "#csi/node/kept-pools.ts";
import { runPlugin } from "#csi/node/plugin.ts";
import { parseCount } from "../shared/options/interval.ts";
import { UsageError } from "../shared/usage-error.ts";
import { progressText, RateMeter } from "../stage/progress.ts";
import { type SurvivalOptions, survivalSettings } from "./survival-options.ts";

/** The plugin sets these options for each mount, or they could be right for one mount only. */
const PLUGINS_OWN: readonly MountOptionName[] = [
  ...(["data_addr", "tenant", "namespace", "snapshot", "subdir", "credentials", "credentials_command", "root_squash"] as const),
  ...(["cache_dir", "cache_dir_max", "cache_pool_id", "metrics", "http", "pid_file", "log_file", "holder"] as const),
];

const progressFormat: ProgressFormat = () => {
  const rate = new RateMeter();
  return (progress) => {
    rate.add(progress.bytesDone, performance.now());
    return progressText(progress, rate.bytesPerSecond);
  };
};

interface NodePluginOptions extends SurvivalOptions {
  readonly nodeName: string;
  readonly dataAddr: string[];
  readonly controller?: string;
  readonly controllerCa?: string;
  readonly tokenFile?: string;
  readonly stateDir: string;
  readonly cacheDir: string;
  readonly cacheMax: string;
  readonly memoryCacheMax: string;
  readonly maxVolumes: string;
  readonly maxInlineVolumes: string;
  readonly inlineCacheMax?: string;
  readonly inlineVolumes: boolean;
  readonly o?: string[];
  readonly metrics?: string;
  readonly logLevel: string;
}

/** A mistake would otherwise show only at the first pod. @throws ConfigError */
function checkMountOptions(words: readonly string[]): void {
  const { given, remount } = parseMountWords(words);
  const refused = remount === null ? given.find(({ name }) => PLUGINS_OWN.includes(name))?.source : "-o remount";
  if (refused !== undefined) throw new ConfigError(`${refused}: cannot apply to every volume; remove it`);
  const values = new GivenOptions([given]);
  for (const { name } of given) values.read(name);
}

/** The mounts also take these options from the plugin's environment and configuration files. @throws ConfigError */
function keptPoolsOf(words: readonly string[]): KeptPoolSettings | null {
  const given = new GivenOptions(optionLayers(parseMountWords(words).given));
  const path = given.path("cache_shared");
  if (path === null) return null;
  return { path, ttlMs: given.read("cache_shared_ttl") ?? KEPT_TTL_MS };
}

/** @throws ConfigError */
function controllerOf({ controller: url, controllerCa: caFile, tokenFile }: NodePluginOptions): ControllerClient | null {
  if (url === undefined && caFile === undefined && tokenFile === undefined) return null;
  if (url === undefined || caFile === undefined || tokenFile === undefined)
    throw new UsageError("give --controller, --controller-ca and --token-file together");
  if (!url.startsWith("https://") || !URL.canParse(url)) throw new ConfigError(`--controller ${url}: expected https://HOST:PORT`);
  return new ControllerClient({ url, caFile: resolve(caFile), tokenFile: resolve(tokenFile) });
}

/** @throws ConfigError, CommandError */
export async function runNode(options: NodePluginOptions): Promise<never> {
  // Each flag has the syntax of a mount option.
  const given = new GivenOptions([
    [
      { name: "data_addr", text: options.dataAddr.join(), source: "--data-addr" },
      { name: "cache_dir", text: resolve(options.cacheDir), source: "--cache-dir" },
      { name: "cache_dir_max", text: options.cacheMax, source: "--cache-max" },
      { name: "cache_l1_max", text: options.memoryCacheMax, source: "--memory-cache-max" },
      { name: "log_level", text: options.logLevel, source: "--log-level" },
      ...(options.inlineCacheMax === undefined
        ? []
        : [{ name: "cache_l2_max", text: options.inlineCacheMax, source: "--inline-cache-max" } as const]),
      ...(options.metrics === undefined ? [] : [{ name: "metrics", text: options.metrics, source: "--metrics" } as const]),
    ],
  ]);
  if (options.nodeName === "") throw new ConfigError("--node-name: expected the name of this machine's Node object");
  checkMountOptions(options.o ?? []);
  const keptPools = keptPoolsOf(options.o ?? []);
  const log = createLogger(given.require("log_level"));
  const settings = survivalSettings(options);
  await runPlugin({
    nodeName: options.nodeName,
    kubeletDirectory: settings.kubeletDirectory,
    stateDirectory: resolve(options.stateDir),
    mounts: {
      dataAddresses: given.require("data_addr").map(formatAddress).join(),
      cacheDirectory: given.require("cache_dir"),
      cacheMaxBytes: given.require("cache_dir_max"),
      keptPools,
      options: options.o ?? [],
    },
    limits: {
      volumesMax: parseCount("--max-volumes", options.maxVolumes),
      allowsInline: options.inlineVolumes,
      inlineVolumesMax: parseCount("--max-inline-volumes", options.maxInlineVolumes),
      cacheMaxBytes: given.require("cache_dir_max"),
      inlineCacheMaxBytes: given.read("cache_l2_max"),
      memoryCacheMaxBytes: given.require("cache_l1_max"),
      keepsDatasets: keptPools !== null,
    },
    controller: controllerOf(options),
    survival: new Survival({ ...settings, log }),
    metricsAddress: given.read("metrics"),
    progressFormat,
    log,
    stop: untilStopped(),
  });
  // A call into a mount that hangs would keep the process.
  process.exit(0);
}
