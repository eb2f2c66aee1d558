/** `kiseki stage --daemon`: finds the daemon that has the dataset, or starts one, and tells it to stage. */

import { failureOf } from "#client/assembly/error-messages.ts";
import { encodeCredentials } from "#client/assembly/keys/credential-handover.ts";
import { openCredentials } from "#client/assembly/open-credentials.ts";
import { formWarning } from "#client/assembly/pool-encryption.ts";
import { withinGrant } from "#client/assembly/within-grant.ts";
import { isEncryptedPool } from "#client/cache/pool/pool-id.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import type { StageDaemonReady } from "#client/daemon/stage-daemon.ts";
import type { ClientConfig, GivenOptions } from "#common/config/mount-config.ts";
import { resolveClientConfig } from "#common/config/mount-config.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { runBackground, startBackground } from "#common/process/lifecycle/background-process.ts";
import { writableLogFile } from "#common/process/lifecycle/default-log.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { rootOf } from "./daemon-options.ts";
import { findDeadPool } from "./dead-pool.ts";
import { controlOf, type LivePool, livePools, poolPlaces, requireTree, userOf } from "./pools.ts";
import { countdown, stageInto } from "./stage-into.ts";

export interface DaemonOrder {
  readonly given: GivenOptions;
  readonly paths: readonly string[];
  /** The namespace of the locations among the arguments, or null if there is no location. */
  readonly namespace: string | null;
  readonly timeoutMs: number | null;
  readonly verify: boolean;
  /** The pool to stage into. undefined selects the pool that has the dataset, or a new one. */
  readonly pool: string | undefined;
}

/** Prints the pool's id on standard output when everything is staged. @throws CommandError */
export async function stageByDaemon({ given, paths, namespace, timeoutMs, verify, pool: id }: DaemonOrder): Promise<void> {
  const stop = untilStopped();
  const timeLeft = countdown(timeoutMs, performance.now());
  const asked = resolveClientConfig(given);
  const credentials = await openCredentials(asked);
  const config = { ...withinGrant(asked, given.texts, credentials), cachePoolId: null };
  const isTreeNamed = given.texts.some(({ name }) => name === "namespace");
  const running = await findDaemon({ config, tenant: credentials.tenant, paths, namespace, isTreeNamed, id });
  if (running !== null) {
    const warning = formWarning(running.place.id, config.cacheEncryption);
    if (warning !== null) process.stderr.write(`kiseki: warning: cache pool ${running.place.id} ${warning}\n`);
  }
  const pool = running ?? (await startDaemon(config, credentials, { paths, id }, stop));
  for (const path of paths) {
    const { files, bytes } = await stageInto(pool, path, { timeoutMs: timeLeft(), stop, verify });
    process.stderr.write(`kiseki: staged ${printable(path)}: ${counted(files, "file")}, ${humanBytes(bytes)}\n`);
  }
  process.stdout.write(`${pool.place.id}\n`);
}

interface Wanted extends Pick<DaemonOrder, "namespace"> {
  readonly config: ClientConfig;
  readonly tenant: string;
  /** The namespaces of `config` are not just the default. */
  readonly isTreeNamed: boolean;
  readonly paths: readonly string[];
  readonly id: string | undefined;
}

/** The running daemon of pool `id`, or one that has any of the datasets; null: none. @throws CommandError if a mount uses the pool */
async function findDaemon({ config, tenant, paths, namespace, isTreeNamed, id }: Wanted): Promise<LivePool | null> {
  const hasNamespace = ({ status }: LivePool): boolean => namespace === null || status.namespaces?.toString() === namespace;
  const living = await livePools(poolPlaces(config.cacheDir, { tenant, id }));
  if (id === undefined) {
    const has = ({ place, status }: LivePool): boolean =>
      status.kind === "stage" &&
      (config.cacheEncryption !== true || isEncryptedPool(place.id)) &&
      (!isTreeNamed || rootOf(status.namespaces ?? config.namespaces) === rootOf(config.namespaces)) &&
      (status.snapshot ?? null) === config.snapshot &&
      status.datasets.some((dataset) => paths.includes(dataset.path));
    return living.filter(hasNamespace).find(has) ?? null;
  }
  const [pool] = living;
  if (pool !== undefined && pool.status.kind !== "stage") {
    throw new CommandError(ExitStatus.failure, `pool ${id} is in use (${userOf(pool.place)}): to stage into it, leave --daemon out`);
  }
  if (pool !== undefined && !hasNamespace(pool))
    throw usageError(`pool ${id} is not known to stage from namespace ${namespace} alone; leave --pool out`);
  if (pool !== undefined) requireTree(pool, config.snapshot);
  return pool ?? null;
}

async function startDaemon(
  config: ClientConfig,
  credentials: Credentials,
  { paths, id }: Pick<Wanted, "paths" | "id">,
  stop: AbortSignal,
): Promise<Pick<LivePool, "place" | "client">> {
  const start = async (cachePoolId: string | null): Promise<Pick<LivePool, "place" | "client">> => {
    const logFile = config.logFile ?? writableLogFile("stage.log");
    const { response } = await startBackground<ClientConfig, StageDaemonReady>(
      {
        command: ["stage-process", printable(paths[0] ?? "")],
        name: "the staging daemon",
        config: { ...config, tenant: credentials.tenant, cachePoolId, logFile },
        logFile,
        secrets: encodeCredentials(credentials),
        interrupted: "interrupted; nothing is staged",
      },
      stop,
    );
    const [place] = poolPlaces(config.cacheDir, { tenant: credentials.tenant, id: response.pool });
    if (place === undefined) throw new CommandError(ExitStatus.failure, `the staging daemon ended at once; see ${logFile}`);
    return { place, client: controlOf(place) };
  };
  if (id !== undefined) return await start(id);
  const dead = await findDeadPool(config, credentials, paths, stop);
  if (dead === null) return await start(null);
  try {
    return await start(dead);
  } catch (error) {
    // kiseki scrub, or another daemon, took the pool first.
    if (!(error instanceof CommandError) || error.exitStatus !== ExitStatus.failure || stop.aborted) throw error;
    return await start(null);
  }
}

/** The child's side: the body of `kiseki stage-process`. */
export async function runStageProcess(): Promise<void> {
  await runBackground<ClientConfig, StageDaemonReady>(async (job) => {
    const { stageDaemonMain } = await import("#client/daemon/stage-daemon.ts");
    await stageDaemonMain(job);
  }, failureOf);
}
