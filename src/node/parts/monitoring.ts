/** A node's observation of its store and its clients, and the view of it that status, metrics and the dashboard show. */

import { BusiestClients } from "#node/monitoring/clients/busiest-clients.ts";
import { ClientListing } from "#node/monitoring/clients/client-listing.ts";
import { TrafficReports } from "#node/monitoring/clients/traffic-reports.ts";
import { GrantCounts } from "#node/monitoring/grant-counts.ts";
import { membershipOf, statusOf, type ViewedNode } from "#node/monitoring/node-view.ts";
import type { ViewedServers } from "#node/monitoring/server-view.ts";
import { serverStatus } from "#node/monitoring/server-view.ts";
import { probeFor, type StoreProbe } from "#node/monitoring/store-probe.ts";
import type { NodeStorage, StorageNodeOptions } from "#node/node-storage.ts";
import { parseLastBackup, readLastBackup } from "#node/recovery/backup/last-backup.ts";
import type { NodeListener } from "#node/serving/rpc/listener.ts";
import type { MaintenancePart } from "./maintenance.ts";
import type { TenantsPart } from "./tenants.ts";

interface MonitoredParts {
  readonly tenants: TenantsPart;
  readonly maintenance: MaintenancePart;
  /** Returns the serving part, which is built later because it reports to the monitoring part. */
  readonly serving: () => { readonly listener: NodeListener; readonly servers: ViewedServers };
}

export class MonitoringPart {
  readonly traffic: TrafficReports;
  readonly clients: ClientListing;
  readonly #busiestClients: BusiestClients;
  readonly #grantCounts: GrantCounts;
  /** The probe of the chunk store, or null if the chunks are on the node's own disk. */
  readonly #probe: StoreProbe | null;
  readonly #version: string;
  readonly #storage: NodeStorage;
  readonly #parts: MonitoredParts;

  constructor({ version, logger }: StorageNodeOptions, storage: NodeStorage, parts: MonitoredParts) {
    const { directory, revoked, records, member, chunks, tenants } = storage;
    const { sessions } = parts.tenants;
    this.#version = version;
    this.#storage = storage;
    this.#parts = parts;
    this.#probe = probeFor(directory, chunks, tenants, logger);
    this.#grantCounts = new GrantCounts({ records, revoked, logger });
    this.traffic = new TrafficReports(sessions, member);
    this.clients = new ClientListing({
      sessions,
      tenants,
      member,
      traffic: this.traffic,
      refreshServers: () => this.view.servers.refresh(),
    });
    this.#busiestClients = new BusiestClients(this.clients);
  }

  /** Starts the probes and reports. They end when `stopping` aborts, except for the health checks, which end with the member. */
  start(stopping: AbortSignal): void {
    const { member } = this.#storage;
    void this.#probe?.run(stopping);
    member.monitor.start(() => this.#probe?.failure ?? null, stopping);
    member.health.start(this.#probe);
    this.traffic.start(stopping);
  }

  get view(): ViewedNode {
    const { cluster, directory, tenants, scheduler, limits, reserve, engine, revoked, member } = this.#storage;
    const { sessions, policy } = this.#parts.tenants;
    const { listener, servers } = this.#parts.serving();
    return {
      version: this.#version,
      cluster,
      tenants,
      sessions,
      grants: this.#grantCounts,
      busiestClients: this.#busiestClients,
      loadOf: (tenant, ns) => scheduler.tenantQueue(tenant).namespaces.find(ns)?.load,
      servers,
      connections: () => listener.connectionCount,
      inFlight: () => listener.inFlight,
      limits: (tenant) => limits.of(tenant),
      metadataDisk: () => reserve.space(),
      rewriteGainBytes: () => engine.rewriteGainBytes,
      fileProblems: () => [limits.problem, policy.problem, revoked.problem].filter((problem) => problem !== null),
      protection: this.#parts.maintenance.protection,
      lastBackupMs: (view) => parseLastBackup(view === null ? readLastBackup(directory) : view.lastBackup),
      findings: member.findings,
      monitor: member.monitor,
      probe: this.#probe,
    };
  }

  /** Returns the node's report for `kiseki status`. */
  async status(): Promise<object> {
    await this.view.servers.refresh();
    return {
      address: this.#parts.serving().listener.address,
      version: this.#version,
      cluster: membershipOf(this.view),
      chunkServers: this.view.servers.all.map(serverStatus),
      ...(await statusOf(this.view, null)),
    };
  }
}
