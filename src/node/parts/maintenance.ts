/** A node's background work and its operator's tools: garbage collection, scrubs, backups, settings and the control socket. */

import type { Logger } from "#common/log.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { recordStart } from "#node/datadir/last-start.ts";
import type { ControlledNode } from "#node/maintenance/control-socket.ts";
import { type NodeControl, serveNodeControl } from "#node/maintenance/control-socket.ts";
import { GarbageCollector, GC_GRACE_DEFAULT_MS, returningAtStart } from "#node/maintenance/gc.ts";
import { Migrations } from "#node/maintenance/migrations.ts";
import { removeShredded } from "#node/maintenance/remove-shredded.ts";
import { Scrubber } from "#node/maintenance/scrubber.ts";
import type { SettingsHost } from "#node/maintenance/settings.ts";
import type { NodeStorage, StorageNodeOptions } from "#node/node-storage.ts";
import { Protection } from "#node/recovery/protection.ts";
import { SpareSpace } from "#node/space/spare-space.ts";
import type { AccessPart } from "./access.ts";
import type { TenantsPart } from "./tenants.ts";

/** The control socket gets these functions from the node's other parts. */
type ControlSources = Pick<ControlledNode, "address" | "recallBuffered" | "status">;

export class MaintenancePart {
  readonly collector: GarbageCollector;
  readonly spare: SpareSpace;
  readonly protection: Protection;
  readonly settings: SettingsHost;
  readonly migrations: Migrations;
  readonly #scrubber: Scrubber;
  readonly #storage: NodeStorage;
  readonly #logger: Logger;
  /** The control socket, or null before the start. */
  #control: NodeControl | null = null;
  /** Resolves when the deletion of shredded tenants' data has ended. */
  #removal: Promise<void> = Promise.resolve();

  constructor(options: StorageNodeOptions, storage: NodeStorage, { grantRegistry }: AccessPart, { sessions }: TenantsPart) {
    const { directory, database, revoked, records, member, engine, tenants, limits, reserve, safeguards } = storage;
    const { logger, metadataBackupIntervalMs: backupIntervalMs } = options;
    const { findings } = member;
    this.#storage = storage;
    this.#logger = logger;
    this.#scrubber = new Scrubber({
      tenants,
      shards: member.tenants.localShards(engine),
      fileOf: ({ tenant, namespace }) => engine.fileOf(tenant, namespace),
      findings,
      path: directory.scrub,
      bytesPerSecond: options.scrubBytesPerSecond,
      hasObjectStore: readPlace(directory.chunksPlace) !== null,
      logger,
    });
    this.collector = new GarbageCollector(
      tenants,
      options.gcGraceMs ?? GC_GRACE_DEFAULT_MS,
      database.hasSessions ? returningAtStart() : null,
      logger,
      member.routing,
      safeguards,
      findings,
    );
    this.spare = new SpareSpace(tenants, this.collector, sessions.silentSpace);
    this.protection = new Protection({
      safeguards,
      reserve,
      findings,
      member,
      grants: { revoked, records, loaded: member.grants.loaded },
      collector: this.collector,
      directory,
      tenants,
      database,
      logger,
      backupIntervalMs,
    });
    this.settings = {
      directory,
      tenants,
      records,
      reloadLimits: () => limits.reload(),
      share: () => member.shareSettings(),
      catchUp: () => grantRegistry.catchUp(),
      cutoffOf: (tenant) => grantRegistry.cutoffOf(tenant),
      enforce: (lines) => grantRegistry.enforce(lines),
    };
    this.migrations = new Migrations(database, this.collector, logger);
  }

  start(sources: ControlSources, stopping: AbortSignal): void {
    const { directory, database, chunks, member, reserve, safeguards } = this.#storage;
    recordStart(directory, { instance: member.keys.instance.toHex(), address: sources.address() }, this.#logger);
    this.#control = this.#serveControl(sources);
    reserve.start(this.#logger);
    this.collector.start();
    this.protection.start();
    this.#scrubber.start();
    if (safeguards.mayDelete) this.#removal = removeShredded(directory, chunks, database.shreddedTenants, stopping, this.#logger);
  }

  #serveControl(sources: ControlSources): NodeControl {
    const { directory, engine, database, member, safeguards } = this.#storage;
    return serveNodeControl({
      ...sources,
      directory,
      engine,
      database,
      collector: this.collector,
      settings: this.settings,
      site: () => ({
        instance: member.keys.instance.toHex(),
        startId: member.keys.start.id.toHex(),
        members: member.nodes.addresses,
        allMembers: member.monitor.view()?.report.nodes.map(({ address }) => address) ?? [],
      }),
      share: async (kind) => {
        if (kind === "files") return await member.shareSettings();
        if (kind === "revocations") return await member.grants.shareRevocations();
        await member.grants.catchUp();
        // The command reads the names of renamed namespaces from the catalog.
        await safeguards.witness?.save();
      },
      gc: (request) => this.protection.gc(request),
      logger: this.#logger,
    });
  }

  /** Aborts a backup that runs through the control socket. */
  endBackup(): void {
    this.#control?.endBackup();
  }

  /** Stops the metadata backups and the safeguards. This precedes `stop`, while the node still owns its tenants. */
  stopProtection(): Promise<void> {
    return this.protection.stop();
  }

  /** Waits for the background work to end. The signal that `start` got must have aborted. */
  async stop(): Promise<void> {
    await this.#control?.close();
    await this.#removal;
    await this.collector.stop();
    await this.#scrubber.stop();
  }
}
