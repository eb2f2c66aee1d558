/**
 * Assembles the node plugin, and is the entry to src/csi/node.
 *
 *   service.ts    the kubelet's calls, checked
 *   volumes.ts    their steps, each in the volume's queue (locks.ts) and recorded in files (records.ts)
 *   sharing.ts, limits.ts, kubelet-view.ts   their guards: whose mount a pod gets, how much it may take, and that the kubelet sees it
 *   mounts.ts     one kiseki mount for each volume, with its grant (grants.ts) and its datasets (datasets.ts)
 *   binds.ts      one bind mount for each pod, with its group (fs-group.ts, through root-calls.ts)
 *   upkeep.ts     the work between calls, such as the expiry of the datasets that outlive their volumes (kept-pools.ts)
 *   health.ts, metrics.ts, events.ts   what the kubelet, Prometheus and the pods' owners are told
 *
 * ../holder/survival.ts serves the sockets, and keeps the mounts alive across updates and kills.
 */
import { mkdirSync, realpathSync } from "node:fs";
import { join } from "node:path";
import { CacheDirectory } from "#client/cache/pool/cache-directory.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { Address } from "#common/protocol/address.ts";
import { Node } from "../grpc/csi_pb.ts";
import { routesOf } from "../grpc/server.ts";
import { pluginDirectory } from "../holder/kubelet-sockets.ts";
import type { Survival } from "../holder/survival.ts";
import type { ControllerClient } from "../machine-api/client.ts";
import { Datasets, type ProgressFormat } from "./datasets.ts";
import { Events } from "./events.ts";
import { Grants } from "./grants.ts";
import { prepareKeptPools } from "./kept-pools.ts";
import { type LimitSettings, Limits } from "./limits.ts";
import { Locks } from "./locks.ts";
import { PluginMetrics } from "./metrics.ts";
import { type MountSettings, Mounts } from "./mounts.ts";
import { Records } from "./records.ts";
import { nodeService } from "./service.ts";
import { Upkeep } from "./upkeep.ts";
import { Volumes } from "./volumes.ts";

export interface PluginJob {
  /** The machine's name in Kubernetes. */
  readonly nodeName: string;
  readonly kubeletDirectory: string;
  readonly stateDirectory: string;
  readonly mounts: MountSettings;
  readonly limits: LimitSettings;
  /** The controller's client. If it is null, only volumes with a Secret can be mounted, and events are only logged. */
  readonly controller: ControllerClient | null;
  readonly survival: Survival;
  readonly metricsAddress: Address | null;
  readonly progressFormat: ProgressFormat;
  readonly log: Logger;
  readonly stop: AbortSignal;
}

/** Only mounts below the kubelet's directory propagate to the host. @throws CommandError */
function createInlineDirectory(kubeletDirectory: string): string {
  const path = join(pluginDirectory(kubeletDirectory), "inline");
  try {
    mkdirSync(path, { recursive: true, mode: 0o750 });
    return realpathSync(path);
  } catch (cause) {
    throw new CommandError(ExitStatus.failure, `--kubelet-dir ${kubeletDirectory}: ${messageOf(cause)}; give the kubelet's --root-dir`, {
      cause,
    });
  }
}

/** Resolves after `stop`, when the mounts have ended or moved to another plugin. @throws CommandError, CacheDirectoryError */
export async function runPlugin(job: PluginJob): Promise<void> {
  const { nodeName, controller, survival, log } = job;
  const records = new Records(job.stateDirectory);
  const cache = CacheDirectory.open(job.mounts.cacheDirectory);
  const { keptPools } = job.mounts;
  if (keptPools !== null) await prepareKeptPools(keptPools);
  const locks = new Locks(records.lockFile);
  const events = new Events(controller, log);
  const grants = new Grants({ records, locks, controller, events, log });
  const mounts = new Mounts(job.mounts, survival, log);
  const datasets = new Datasets(events, job.progressFormat);
  const limits = new Limits(job.limits, log);
  const inlineDirectory = createInlineDirectory(job.kubeletDirectory);
  const onUnmounted = (): void => upkeep.scrubSoon();
  const volumes = new Volumes({ inlineDirectory, records, limits, locks, mounts, grants, datasets, events, onUnmounted, log });
  const upkeep = new Upkeep({ records, volumes, mounts, grants, events, cache, keptPools, isActive: () => survival.isActive, log });
  const metrics = new PluginMetrics(records, job.mounts.cacheMaxBytes);
  using _page = job.metricsAddress === null ? null : metrics.serve(job.metricsAddress);
  // A mount cannot be resumed with a grant that expired while no plugin ran.
  void upkeep.run();
  const service = nodeService({ nodeName, volumesMax: job.limits.volumesMax, inlineDirectory, volumes, records });
  await survival.run(routesOf(Node, service), job.stop, metrics.onCall);
}
