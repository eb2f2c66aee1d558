/** Connects a running node's safeguards, garbage collection and metadata backups, and reports their state. */
import { readCluster } from "#common/pki/cluster.ts";
import type { Member } from "#node/cluster/member.ts";
import type { NodeDatabase } from "#node/datadir/node-database.ts";
import type { DiskReserve } from "#node/disk/disk-reserve.ts";
import type { Findings } from "#node/health/findings.ts";
import { type GarbageCollector, GC_GRACE_SHORT_MS } from "#node/maintenance/gc.ts";
import { type OperatorGc, sweepForOperator, type TenantSwept } from "#node/maintenance/operator-gc.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { EarlyBackups } from "./backup/early-backups.ts";
import { METADATA_BACKUP_INTERVAL_DEFAULT_MS, MetadataBackups, type MetadataBackupsOptions } from "./backup/metadata-backups.ts";
import { MetadataObjects } from "./backup/metadata-objects.ts";
import type { Safeguards } from "./safeguards.ts";

export interface ProtectionOptions extends Pick<MetadataBackupsOptions, "directory" | "tenants" | "grants" | "logger"> {
  readonly database: NodeDatabase;
  readonly safeguards: Safeguards;
  readonly reserve: Pick<DiskReserve, "problem">;
  readonly findings: Findings;
  readonly collector: GarbageCollector;
  readonly backupIntervalMs: number | undefined;
  readonly member: Pick<Member, "keys" | "problems">;
}

export class Protection {
  readonly #options: ProtectionOptions;
  /** The metadata backups, or null if the chunks are in the data directory. */
  readonly #backups: MetadataBackups | null;
  readonly #objects: MetadataObjects | null;

  /** The safeguards have admitted the node. */
  constructor(options: ProtectionOptions) {
    const { safeguards, collector, directory, backupIntervalMs: intervalMs = METADATA_BACKUP_INTERVAL_DEFAULT_MS } = options;
    this.#options = options;
    const requireComplete = (tenant: Tenant): Promise<void> => collector.requireComplete(tenant);
    const term = (): Promise<number | null> => safeguards.term();
    const objects = safeguards.records && new MetadataObjects(safeguards.records, readCluster(directory.pki).ca.key);
    const database: MetadataBackupsOptions["database"] = {
      keys: (tenant) => options.member.keys.keysHere?.(tenant) ?? options.database.keys(tenant),
      isShredded: (tenant) => options.database.isShredded(tenant),
      shreddedTenants: options.database.shreddedTenants,
    };
    const instance = safeguards.witness === null ? options.database.instance : null;
    this.#objects = objects;
    this.#backups =
      objects && new MetadataBackups({ ...options, database, instance, objects, permit: safeguards, term, requireComplete, intervalMs });
    if (this.#backups !== null && intervalMs > 0) collector.respectBackups(new EarlyBackups(this.#backups));
  }

  /** Aborts, with an Error of one line, when the node must stop serving. */
  get failed(): AbortSignal {
    return this.#options.safeguards.failed;
  }

  get problems(): string[] {
    const { safeguards, findings, collector, member, reserve, tenants } = this.#options;
    const ofDisk = [reserve.problem, ...tenants.values().map(({ chunks }) => chunks.problem ?? null)].filter((problem) => problem !== null);
    return [
      ...ofDisk,
      ...safeguards.problems,
      ...findings.problems,
      ...collector.objections,
      ...(this.#backups?.problems ?? []),
      ...member.problems,
    ];
  }

  get stoppedSweeps(): number {
    return this.#options.collector.objections.length;
  }

  get corruptNamespaces(): number {
    return this.#options.findings.shards.length;
  }

  get holdsStore(): boolean {
    return this.#options.safeguards.mayDelete;
  }

  /** The time of each served tenant's metadata backup, if it has one. */
  get backupTimesMs(): number[] {
    return [...this.#options.tenants.values()].flatMap((tenant) => this.#backups?.madeAtMs(tenant) ?? []);
  }

  start(): void {
    this.#options.safeguards.start(() => this.problems);
    this.#backups?.start();
  }

  /** @throws NodeError, GrpcError, and the system's errors */
  async gc(request: OperatorGc): Promise<TenantSwept[]> {
    const { safeguards, collector, tenants } = this.#options;
    if (request.takeStore) await safeguards.takeStore();
    return await sweepForOperator(collector, tenants, request, GC_GRACE_SHORT_MS);
  }

  /** Completes a shred in the metadata backup, if there is one. @throws NodeError "io" */
  async eraseKeys(tenant: string): Promise<void> {
    await this.#backups?.eraseKeys(tenant);
    await this.#objects?.eraseFormerKeys(tenant, () => this.#options.safeguards.confirm());
  }

  async stop(): Promise<void> {
    this.#backups?.stop();
    await this.#options.safeguards.stop();
  }
}
