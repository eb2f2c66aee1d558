/** A mount's control socket, metrics port and dashboard. */

import { join } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { CONTROL_SOCKET, type ControlledCaches, type ControlTarget } from "#client/control/control.ts";
import type { MountReport } from "#client/control/mount-report.ts";
import type { MountView } from "#client/control/mount-view.ts";
import { type ControlServer, serveControl, serveMetrics } from "#client/control/server.ts";
import { collectStats } from "#client/control/stats.ts";
import type { CommandHandler } from "#client/fuse/ops/operation-context.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { pageFailure } from "#common/dashboard/page-failure.ts";
import { servePage } from "#common/dashboard/serve-page.ts";
import type { Logger } from "#common/log.ts";
import { runtimeSocketPath } from "#common/process/lifecycle/runtime-file.ts";
import type { Address } from "#common/protocol/address.ts";
import { VERSION } from "#common/version.ts";
import { healthOf } from "./mount-health.ts";
import { mountCounters, mountPage } from "./mount-page.ts";
import { reportOf } from "./mount-report.ts";
import { type ViewedMount, viewOf } from "./mount-view.ts";
import { userCommands } from "./user-commands.ts";

export interface MountControl {
  /** null: it could not be opened. */
  readonly socket: string | null;
  /** `uid`: the user who asks. */
  report(uid: number): Promise<MountReport>;
  readonly command: CommandHandler;
  /** Frees the ports for another process. */
  closePorts(): Promise<void>;
  close(): Promise<void>;
}

export interface ControlledMount extends Omit<ViewedMount, "identity"> {
  readonly caches: ControlledCaches;
}

/**
 * A failure to open the control socket is only logged.
 * @throws CommandError if a configured address cannot be used
 */
export function openMountControl(
  mount: ControlledMount,
  config: MountConfig,
  log: Logger,
  succeed: NonNullable<ControlTarget["succeed"]>,
): MountControl {
  const { caches } = mount;
  const { mode, pool } = caches;
  const { mountpoint } = config;
  const identity = { version: VERSION, pid: process.pid, mountpoint, tenant: mount.client.tenant, startedAt: new Date().toISOString() };
  const report = (uid: number): Promise<MountReport> =>
    reportOf({ opened: mount, allowOther: config.allowOther, stats: target.stats, activity: () => target.mount.activity() }, uid);
  const target = {
    kind: "mount" as const,
    snapshot: config.snapshot,
    stats: () => collectStats({ ...identity, kind: "mount", mode, pool }, caches.stats),
    wipe: () => caches.wipe(),
    yieldSpace: (bytes) => caches.yieldSpace(bytes),
    staging: () => caches.staging(),
    mount: viewOf({ ...mount, identity }),
    settings: { given: [...config.given], kernelFlags: [...config.kernelFlags] },
    // Only the mount's user and root can connect.
    report: () => report(0),
    succeed,
  } satisfies ControlTarget;
  const servers: ControlServer[] = [];
  const ports: ControlServer[] = [];
  if (config.metricsAddress !== null) ports.push(openMetrics(config.metricsAddress, target, log));
  if (config.httpAddress !== null) ports.push(openPage(config.httpAddress, config, target, { ...mount, identity }, log));
  const closePorts = async (): Promise<void> => {
    for (const port of ports.splice(0)) await port.close();
  };
  const open = (what: string, pathOf: () => string): string | null => {
    try {
      const path = pathOf();
      servers.push(serveControl(path, target, { log, describe: failureOf }));
      return path;
    } catch (error) {
      log.warn({ err: error }, `cannot create the control socket ${what}`);
      return null;
    }
  };
  // Two sockets, because the pool's directory can be deleted, and a mount may have no pool.
  const inPool = pool === null ? null : open("in the pool: kiseki stage will not find this mount", () => join(pool.path, CONTROL_SOCKET));
  const socket = open("in the runtime directory", () => runtimeSocketPath(config.mountpoint)) ?? inPool;
  return {
    socket,
    report,
    command: userCommands(mount.filesystem, target.mount, config),
    closePorts,
    close: async () => {
      await closePorts();
      for (const server of servers.splice(0)) await server.close();
    },
  };
}

/** Serves the dashboard, and metrics on the same port. */
function openPage(
  address: Address,
  { httpTokenPath, httpCertificatePath }: MountConfig,
  target: ControlTarget & { readonly mount: MountView },
  { client, watch, identity }: ViewedMount,
  log: Logger,
): ControlServer {
  try {
    return servePage(
      { ...address, tokenFile: httpTokenPath, certificateFile: httpCertificatePath },
      {
        // Loaded on first use: most mounts are never scraped.
        metrics: async () => (await import("#client/control/prometheus.ts")).prometheusText(target.stats(), target.mount.activity()),
        data: () => {
          const [stats, activity] = [target.stats(), target.mount.activity()];
          return mountPage(stats, activity, healthOf(stats, activity).problems);
        },
        counters: () => mountCounters(target.stats(), { fuse: watch.times.snapshot(), startedAt: identity.startedAt }),
        presentCa: () => client.renewal.tls.ca,
        onError: (error) => log.error({ err: error }, "a dashboard request failed"),
      },
    );
  } catch (error) {
    throw pageFailure("http", address, error);
  }
}

function openMetrics(address: Address, target: ControlTarget, log: Logger): ControlServer {
  try {
    return serveMetrics(address, target, log);
  } catch (error) {
    throw pageFailure("metrics", address, error);
  }
}
