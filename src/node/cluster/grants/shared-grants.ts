/**
 * Gives every node all revocations and all records of grants. Each is a key of its own in etcd (etcd-records.ts), so no two nodes
 * overwrite each other. A node publishes whatever it has and etcd lacks, which also migrates the data of 0.3.0.
 *
 * Below cluster format 6 they are also written in the form of 0.3.0 (file-mirror.ts). The format is raised when they outgrow that form and
 * every member supports it.
 */
import { batchesOf } from "#common/async/batches.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { GRANT_FILES_MAX } from "#common/pki/grant-records.ts";
import { isSuperseded, parseRevocations, textOfLines } from "#common/pki/revocation-lines.ts";
import { grantName, grantText, parseGrant, parseGrantName, type TenantGrant } from "#common/pki/stored-grant.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { VERSION } from "#common/version.ts";
import type { GrantSharing } from "#node/access/grant-sharing.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { RECORDS_CLUSTER_FORMAT } from "../layout/cluster-format.ts";
import { Key } from "../layout/key-layout.ts";
import { Publisher } from "../replication/publisher.ts";
import type { SharedFiles } from "../replication/shared-files.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { raiseForRecords } from "../state/format-upgrade.ts";
import { releaseOf } from "../state/node-release.ts";
import { EtcdRecords, type NamedRecord } from "./etcd-records.ts";
import { FileMirror, type MirrorParts } from "./file-mirror.ts";

/** This many revocations still fit the smallest --max-request-bytes as one value. */
const MIRRORED_REVOCATIONS_MAX = 1_000;
/** A longer line has an operator's comment, which stays on its node. */
const LINE_MAX_LENGTH = 256;
/** Records that are published between other work. */
const STEP_RECORDS = 4_096;

interface SharedGrantsParts extends MirrorParts {
  readonly etcd: Pick<EtcdClient, "get" | "list" | "txn" | "watch">;
  readonly state: Pick<ClusterState, "text" | "modRevision" | "below">;
  /** The tenants' records among them list the certificates and issuers. */
  readonly files: Pick<SharedFiles, "catchUp">;
  readonly logger: Logger;
}

export function revocationRecord([name, line]: NamedRecord): NamedRecord {
  return [name, line.length > LINE_MAX_LENGTH ? name : line];
}

export function grantRecord({ tenant, record }: TenantGrant): NamedRecord {
  return [grantName(tenant, record.serial), grantText(record)];
}

export class SharedGrants implements GrantSharing {
  readonly #parts: SharedGrantsParts;
  readonly #revocations: EtcdRecords;
  readonly #grants: EtcdRecords;
  readonly #mirror: FileMirror;
  readonly #revocationPublisher: Publisher;
  readonly #grantPublisher: Publisher;
  #areGrantsMirrored = false;

  constructor(parts: SharedGrantsParts) {
    const { etcd, prefix, revoked, records, logger } = parts;
    this.#parts = parts;
    this.#mirror = new FileMirror(parts);
    this.#revocations = new EtcdRecords(etcd, prefix + Key.revoked.below(), {
      names: () => revoked.lines,
      add: (lines) => void revoked.add(parseRevocations(textOfLines(lines.map(([, line]) => line))).lines),
    });
    this.#grants = new EtcdRecords(etcd, prefix + Key.grants.below(), {
      names: () => records.names(),
      add: (texts) =>
        void records.add(
          texts.flatMap(([name, text]) => parseGrant(name, text) ?? []),
          { replicas: true },
        ),
    });
    this.#revocationPublisher = new Publisher("revocations", () => this.#publishRevocations(), logger);
    this.#grantPublisher = new Publisher("records of grants", () => this.#publishGrants(), logger);
  }

  /** Reads the revocations, which a node must have before it serves. The grants follow in the background. @throws GrpcError */
  async load(): Promise<void> {
    await this.#revocations.load();
    this.#parts.revoked.subscribe((name) => {
      this.#revocations.unshared.add(name);
      this.#mirror.unmirrored.add(name);
    });
  }

  /** Between `load` and `start`, nothing follows the revocations. @throws GrpcError */
  loadNewRevocations(): Promise<void> {
    return this.#revocations.loadIfChanged();
  }

  /** Call once the node has joined. */
  start(): void {
    for (const part of [this.#revocations, this.#grants, this.#revocationPublisher, this.#grantPublisher]) part.start();
  }

  async stop(): Promise<void> {
    await Promise.all([this.#revocationPublisher, this.#grantPublisher, this.#revocations, this.#grants].map((part) => part.stop()));
  }

  get loaded(): Promise<void> {
    return this.#grants.loaded;
  }

  get problems(): string[] {
    const { failure } = this.#grants;
    const unstored = failure === null ? null : `the records of grants can't be stored: ${failure}`;
    return [this.#revocationPublisher.problem, this.#grantPublisher.problem, unstored].filter((problem) => problem !== null);
  }

  /** A key below MIRROR_PREFIX has changed. */
  changed(key: string): void {
    this.#mirror.changed(key);
  }

  catchUpRevocations(): Promise<void> {
    return this.#revocations.catchUp();
  }

  async catchUp(): Promise<void> {
    try {
      await Promise.all([this.#revocations.catchUp(), this.#grants.catchUp(), this.#parts.files.catchUp()]);
      this.#readMirroredGrants();
    } catch (error) {
      throw error instanceof NodeError ? error : new NodeError("io", `the node cannot read the cluster's grants: ${messageOf(error)}`);
    }
  }

  shareRevocations(): Promise<void> {
    return this.#revocationPublisher.flush();
  }

  async shareGrants(grants: readonly TenantGrant[]): Promise<void> {
    const named = grants.map(grantRecord);
    for (const [name] of named) this.#grants.unshared.add(name);
    if (this.#isMirrored) await this.#mirror.putGrants(grants);
    await this.#grants.put(named);
  }

  /** The horizon that supersedes them reaches etcd first. */
  async deleteRevocations(names: readonly string[]): Promise<void> {
    await this.#putUnsharedRevocations();
    await this.#revocations.delete(names);
  }

  async deleteGrants(names: readonly string[]): Promise<void> {
    await this.#mirror.deleteGrants(names);
    await this.#grants.delete(names);
  }

  get #isMirrored(): boolean {
    return Number(this.#parts.state.text(Key.format())) < RECORDS_CLUSTER_FORMAT;
  }

  /** Members that read only the mirror. */
  get #olderNodes(): string[] {
    const { state } = this.#parts;
    const members = [...state.below(Key.member.below())].map(([name]) => name);
    return members.filter((name) => releaseOf(state, name).clusterFormats.newest < RECORDS_CLUSTER_FORMAT);
  }

  /** Raises the format if it can. @returns whether the mirror is obsolete @throws GrpcError */
  async #hasOutgrownMirror(): Promise<boolean> {
    if (!this.#isMirrored) return true;
    const { etcd, prefix, revoked, records } = this.#parts;
    const isLarge = revoked.lines.size > MIRRORED_REVOCATIONS_MAX || this.#mirror.grantCount > GRANT_FILES_MAX || records.hasDatabase;
    return isLarge && this.#olderNodes.length === 0 && (await raiseForRecords(etcd, prefix));
  }

  async #putUnsharedRevocations(): Promise<void> {
    const { revoked } = this.#parts;
    const { unshared } = this.#revocations;
    const needed: NamedRecord[] = [];
    for (const name of unshared) {
      const line = revoked.lines.get(name);
      if (line === undefined || isSuperseded(line, revoked.horizonMs)) unshared.delete(name);
      else needed.push(revocationRecord([name, line]));
    }
    for (const batch of batchesOf(needed, STEP_RECORDS)) await this.#revocations.put(batch);
  }

  async #publishRevocations(): Promise<void> {
    this.#parts.revoked.refresh();
    await this.#putUnsharedRevocations();
    if (await this.#hasOutgrownMirror()) {
      if (this.#revocations.unshared.size === 0) await this.#mirror.retireRevocations();
      return;
    }
    await this.#mirror.putRevocations().catch((error: unknown) => {
      const older = this.#olderNodes;
      if (older.length === 0) throw error;
      const remedy = `restart each with kiseki ${VERSION}, or retire it with kiseki cluster remove`;
      throw new Error(`nodes of an older release (${older.join(", ")}) do not get them (${messageOf(error)}): ${remedy}`, { cause: error });
    });
  }

  #readMirroredGrants(): void {
    for (const name of this.#mirror.readGrants()) this.#grants.unshared.add(name);
  }

  async #publishGrants(): Promise<void> {
    if (!this.#grants.isLoaded) return;
    const { records } = this.#parts;
    const { unshared } = this.#grants;
    const isMirrored = !(await this.#hasOutgrownMirror());
    this.#readMirroredGrants();
    if (isMirrored && !this.#areGrantsMirrored) {
      // An import writes only the records.
      for (const name of records.names()) if (!this.#mirror.hasGrant(name)) unshared.add(name);
      this.#areGrantsMirrored = true;
    }
    for (const names of batchesOf([...unshared], STEP_RECORDS)) {
      const grants = names.flatMap((name): TenantGrant[] => {
        const { tenant, serial } = parseGrantName(name);
        const record = records.get(tenant, serial);
        if (record === null) unshared.delete(name);
        return record === null ? [] : [{ tenant, record }];
      });
      if (isMirrored) await this.#mirror.putGrants(grants.filter((grant) => !this.#mirror.hasGrant(grantRecord(grant)[0])));
      await this.#grants.put(grants.map(grantRecord));
    }
    if (!isMirrored && unshared.size === 0) await this.#mirror.retireGrants();
  }
}
