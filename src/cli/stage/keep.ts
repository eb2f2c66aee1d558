/** `kiseki stage --keep`: stages into cache_shared without a mount, prints the path of each dataset's pool, and exits. */

import { statSync } from "node:fs";
import type { ClientJob } from "#client/assembly/client-job.ts";
import { KEEPING_FORBIDDEN, keptSettings } from "#client/assembly/kept-settings.ts";
import { withinMemory } from "#client/assembly/memory-budget.ts";
import { type Client, openClient } from "#client/assembly/open-client.ts";
import { openCredentials } from "#client/assembly/open-credentials.ts";
import { withinGrant } from "#client/assembly/within-grant.ts";
import { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { lendUntil, linkForJob } from "#client/cache/kept/kept-users.ts";
import { datasetName } from "#client/staging/datasets.ts";
import { Keeper, type KeptDataset } from "#client/staging/kept/keeper.ts";
import type { StageProgress } from "#client/staging/reports.ts";
import { type StageOptions, withinLimits } from "#client/staging/run-limits.ts";
import { type GivenOptions, resolveClientConfig } from "#common/config/mount-config.ts";
import { createLogger } from "#common/log.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { takeStartupWarnings } from "#common/process/lifecycle/startup-warnings.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { say } from "../shared/output/say.ts";
import { progressText, RateMeter } from "./progress.ts";
import { protectSnapshot } from "./protect-snapshot.ts";
import { countdown, warnOfCorruptKept } from "./stage-into.ts";
import { warnOfUnstagedLinks } from "./unstaged-links.ts";

export interface KeepOrder {
  readonly given: GivenOptions;
  readonly paths: readonly string[];
  readonly timeoutMs: number | null;
  readonly verify: boolean;
  /** The absolute path of --link-into, or null. */
  readonly jobDirectory: string | null;
  readonly protectsSnapshot: boolean;
}

/** Scripts capture the output, so without a terminal a run shows its own progress only after this time. */
const QUIET_MS = 30_000;

/** @throws CommandError, StagingError, and the errors of openClient */
export async function stageToKeep(order: KeepOrder): Promise<void> {
  const { given, paths, timeoutMs, jobDirectory } = order;
  const [stop, timeLeft] = [untilStopped(), countdown(timeoutMs, performance.now())];
  const job = await jobOf(given, jobDirectory);
  if (order.protectsSnapshot && jobDirectory !== null) await protectSnapshot(job, jobDirectory, stop);
  // The pools stay held until the end, so that a later dataset cannot evict an earlier one.
  await using opened = new AsyncDisposableStack();
  const client = opened.adopt(await openClient(job, { kind: "stage", mountpoint: null, hasNoPool: true }), (each) => each.close());
  const keeper = keeperOf(job, client);
  const ending = new AbortController();
  client.lifecycle.onWipe(() => ending.abort(new Error("no storage node accepts its credentials any more")));
  opened.defer(() => client.lifecycle.wiped());
  client.renewal.start();
  for (const path of paths) {
    const left = timeLeft();
    const limits = { signal: stop, verifies: order.verify, ...(left !== null && { timeoutMs: left }) };
    const { pool, manifest } = await obtain(keeper, client, path, limits, ending.signal);
    opened.defer(async () => {
      manifest.close();
      await pool.close();
    });
    await (jobDirectory === null ? lendUntil(pool.path, client.expiry.end) : linkForJob(pool.path, jobDirectory));
    const { files, bytes } = manifest.totals;
    if (!manifest.isIntact) warnOfCorruptKept(path);
    if (process.stderr.isTTY) say(`staged ${path}: ${counted(files, "file")}, ${humanBytes(bytes)}`);
    process.stdout.write(`${pool.path}\n`);
  }
}

async function jobOf(given: GivenOptions, jobDirectory: string | null): Promise<ClientJob> {
  const asked = resolveClientConfig(given);
  if (asked.cacheShared == null) throw usageError("--keep needs a directory for the pools; give --cache-shared DIR");
  if (jobDirectory !== null && statSync(jobDirectory, { throwIfNoEntry: false })?.isDirectory() !== true)
    throw usageError(`--link-into ${jobDirectory}: is not a directory; create it first`);
  const credentials = await openCredentials(asked);
  const config = withinGrant(asked, given.texts, credentials);
  if (config.snapshot === null)
    throw usageError("--keep needs a snapshot; name it as in kiseki://NAMESPACE@SNAPSHOT/PATH, or give --snapshot");
  using directory = await KeptDirectory.create(asked.cacheShared);
  if (directory === null)
    throw new CommandError(
      ExitStatus.failure,
      `cache_shared ${asked.cacheShared}: only its owner can stage into it; choose a directory of your own`,
    );
  // The terminal gets the warnings that matter as lines of text.
  const log = createLogger(config.logFile === null ? "error" : config.logLevel, config.logFile);
  // No other directory is created or scrubbed.
  return { config: withinMemory({ ...config, cacheDir: directory.build.path, cachePoolId: null }, log), credentials, log };
}

function keeperOf(job: ClientJob, client: Client): Keeper {
  const { node, keys, arena, policy, getForStaging, lifecycle } = client;
  const refusal = !policy.staging_enabled ? "the cache policy does not allow staging" : policy.wipe_required ? KEEPING_FORBIDDEN : null;
  if (refusal !== null) throw new CommandError(ExitStatus.failure, `${refusal}; see: kiseki policy show-effective`);
  const settings = keptSettings(job, client);
  if (settings === null) throw usageError("--keep stages from one namespace; choose it with --namespace");
  const getTimeoutMs = lifecycle.wait.firstAttemptMs;
  return new Keeper({ settings, node, keys, arena, get: getForStaging, getTimeoutMs, mount: null, log: job.log });
}

async function obtain(keeper: Keeper, client: Client, path: string, limits: StageOptions, ending: AbortSignal): Promise<KeptDataset> {
  const name = datasetName(client.namespaces, client.names, path);
  using line = new ProgressLine(`staging ${printable(path)}`, false);
  const rate = new RateMeter();
  let links: StageProgress["unstagedLinks"];
  const onProgress = (progress: StageProgress): void => {
    links = progress.unstagedLinks;
    rate.add(progress.bytesDone, performance.now());
    if (!process.stderr.isTTY && progress.waiting !== true && performance.now() < QUIET_MS) return;
    line.show(progress.bytesDone, progress.walked ? progress.bytes : null, () => progressText(progress, rate.bytesPerSecond));
  };
  const dataset = await withinLimits(name.path, { ...limits, onProgress }, ending, (options) => keeper.obtain(name, options));
  line[Symbol.dispose]();
  for (const warning of new Set(takeStartupWarnings())) say(`warning: ${warning}`);
  if (dataset === null) throw new CommandError(ExitStatus.failure, `${path}: its snapshot was deleted; see: kiseki snapshot list`);
  warnOfUnstagedLinks(path, links);
  return dataset;
}
