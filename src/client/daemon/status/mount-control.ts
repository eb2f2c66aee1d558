/** A mount's control socket, metrics port and dashboard. */

import type { ControlledCaches, ControlTarget } from "#client/control/control.ts";
import type { MountReport, SyncReach } from "#client/control/mount-report.ts";
import type { MountView } from "#client/control/mount-view.ts";
import { type ControlServer, serveMetrics } from "#client/control/server.ts";
import type { CommandHandler } from "#client/fuse/ops/operation-context.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { pageFailure } from "#common/dashboard/page-failure.ts";
import { servePage } from "#common/dashboard/serve-page.ts";
import type { Logger } from "#common/log.ts";
import type { Address } from "#common/protocol/address.ts";
import { VERSION } from "#common/version.ts";
import { ControlSockets } from "./control-sockets.ts";
import { healthOf } from "./mount-health.ts";
import { mountCounters, mountPage } from "./mount-page.ts";
import { reportOf } from "./mount-report.ts";
import { type ViewedMount, viewOf } from "./mount-view.ts";
import { SpaceBanner } from "./space-banner.ts";
import { userCommands } from "./user-commands.ts";

export interface MountControl {
  /** The path of the control socket, or null if it could not be opened. */
  readonly socket: string | null;
  /** The mount's report for the user `uid`. */
  report(uid: number): Promise<MountReport>;
  readonly command: CommandHandler;
  /** Frees the ports for another process, and leaves the runtime entry to it. */
  closePorts(): Promise<void>;
  close(): Promise<void>;
}

export interface ControlledMount extends Omit<ViewedMount, "identity" | "snapshot"> {
  readonly caches: ControlledCaches;
  readonly sync: { readonly reach: SyncReach };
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
  const { mountpoint } = config;
  const identity = { version: VERSION, pid: process.pid, mountpoint, tenant: mount.client.tenant, startedAt: new Date().toISOString() };
  const viewed = { ...mount, identity, snapshot: config.snapshot };
  const { poolRepair } = mount.client;
  const restoreFiles = async (): Promise<void> => {
    await poolRepair?.run();
    await sockets.restore();
  };
  // A command that finds no runtime entry asks for this report through the kernel, and then uses the socket that it names.
  const report = async (uid: number): Promise<MountReport> => {
    await restoreFiles();
    return await reportOf(
      {
        opened: mount,
        allowOther: config.allowOther,
        flushedBy: mount.sync.reach,
        stats: target.stats,
        activity: () => target.mount.activity(),
      },
      uid,
    );
  };
  const target = {
    ...caches,
    kind: "mount" as const,
    snapshot: config.snapshot,
    stats: () => caches.stats({ ...identity, kind: "mount" }),
    mount: viewOf(viewed),
    settings: { given: [...config.given], kernelFlags: [...config.kernelFlags], heldBy: config.heldBy },
    // Only the mount's user and root can connect.
    report: () => report(0),
    succeed,
    restoreFiles,
  } satisfies ControlTarget;
  const ports: ControlServer[] = [];
  if (config.metricsAddress !== null) ports.push(openMetrics(config.metricsAddress, target, log));
  if (config.httpAddress !== null) ports.push(openPage(config.httpAddress, config, target, viewed, log));
  const poolPath = (): string | null => (poolRepair?.failure == null ? (caches.pool?.path ?? null) : null);
  const sockets: ControlSockets = new ControlSockets({ mountpoint, target, poolPath, log });
  const closePorts = async (): Promise<void> => {
    sockets.retire();
    for (const port of ports.splice(0)) await port.close();
  };
  return {
    socket: sockets.firstPath,
    report,
    command: userCommands(mount, target.mount, config),
    closePorts,
    close: async () => {
      await closePorts();
      await sockets.close();
    },
  };
}

/** Serves the dashboard, and metrics on the same port. */
function openPage(
  address: Address,
  { httpTokenPath, httpCertificatePath }: MountConfig,
  target: ControlTarget & { readonly mount: MountView },
  mount: ViewedMount,
  log: Logger,
): ControlServer {
  const { client, watch, identity } = mount;
  const space = new SpaceBanner(mount);
  try {
    return servePage(
      { ...address, tokenFile: httpTokenPath, certificateFile: httpCertificatePath },
      {
        // Loaded on first use: most mounts are never scraped.
        metrics: async () => (await import("#client/control/prometheus.ts")).prometheusText(target.stats(), target.mount.activity()),
        data: async () => {
          const { problems, warnings } = await space.read();
          const [stats, activity] = [target.stats(), target.mount.activity()];
          return mountPage(stats, activity, { problems: [...problems, ...healthOf(stats, activity).problems], warnings });
        },
        counters: () => {
          space.noteRefusals();
          return mountCounters(target.stats(), { fuse: watch.times.snapshot(), startedAt: identity.startedAt });
        },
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
