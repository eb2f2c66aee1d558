/**
 * Revocations and grants as 0.3.0 shares them, below cluster format 6: all revocations in the one key file/pki/revoked, and each grant in
 * file/pki/grants/<tenant>/<serial>.json. This node reads these keys in every format, so it misses nothing that an older node has written.
 */
import type { GrantRecords } from "#common/pki/grant-records.ts";
import { expiryOf, isSuperseded, namesSerial, parseRevocations, textOfLines } from "#common/pki/revocation-lines.ts";
import type { RevokedList } from "#common/pki/revoked.ts";
import { grantNameOfPath, grantPath, grantText, parseGrant, parseGrantName, type TenantGrant } from "#common/pki/stored-grant.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { RECORDS_CLUSTER_FORMAT } from "../layout/cluster-format.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { writeAll } from "./etcd-records.ts";

export const MIRROR_PREFIX = Key.file.below("pki");
const REVOKED = `${MIRROR_PREFIX}revoked`;
/** A node of 0.3.0 shares no larger list, so its own revocations would be lost. */
const REVOKED_MAX_BYTES = 1024 * 1024;
/** A malformed line. An older kiseki that backs up or recovers the cluster fails on it, instead of omitting all revocations. */
const MOVED = `the revocations are in cluster format ${RECORDS_CLUSTER_FORMAT}: use kiseki 0.4.0 or later\n`;

export interface MirrorParts {
  readonly etcd: Pick<EtcdClient, "get" | "txn">;
  readonly prefix: string;
  readonly state: Pick<ClusterState, "text" | "modRevision">;
  readonly revoked: RevokedList;
  readonly records: GrantRecords;
}

function keyOfGrant(name: string): string {
  const { tenant, serial } = parseGrantName(name);
  return MIRROR_PREFIX + grantPath(tenant, serial);
}

export class FileMirror {
  /** Revocations that are new to this node. They are mirrored whatever its clock says. */
  readonly unmirrored = new Set<string>();
  readonly #parts: MirrorParts;
  /** Names of the grants that have a key, and of those that this node has not read. */
  readonly #grants = new Set<string>();
  readonly #unread = new Set<string>();
  /** The list may lack a revocation. */
  #isDirty = true;

  constructor(parts: MirrorParts) {
    this.#parts = parts;
  }

  get grantCount(): number {
    return this.#grants.size;
  }

  /** A key below MIRROR_PREFIX has changed. */
  changed(key: string): void {
    const { state, revoked } = this.#parts;
    const text = state.text(key);
    const name = grantNameOfPath(key.slice(MIRROR_PREFIX.length));
    if (key === REVOKED) {
      const { lines } = parseRevocations(text ?? "");
      revoked.add(new Map([...lines].filter(([, line]) => !isSuperseded(line, revoked.horizonMs))));
      // A node of 0.3.0 whose clock is ahead deletes valid lines.
      this.#isDirty = true;
    } else if (name !== null && text === null) this.#grants.delete(name);
    else if (name !== null) for (const names of [this.#grants, this.#unread]) names.add(name);
  }

  /** Stores the grants that other nodes have mirrored. @returns the names of the new ones @throws as GrantRecords */
  readGrants(): string[] {
    const { state, records } = this.#parts;
    const added = records.add(
      [...this.#unread].flatMap((name) => parseGrant(name, state.text(keyOfGrant(name)) ?? "") ?? []),
      { replicas: true },
    );
    this.#unread.clear();
    return added;
  }

  /** @throws GrpcError */
  putGrants(grants: readonly TenantGrant[]): Promise<void> {
    const { etcd, prefix } = this.#parts;
    const puts = grants.map(({ tenant, record }) => ({
      put: prefix + MIRROR_PREFIX + grantPath(tenant, record.serial),
      value: grantText(record),
    }));
    return writeAll(etcd, puts);
  }

  hasGrant(name: string): boolean {
    return this.#grants.has(name);
  }

  /** @throws GrpcError */
  deleteGrants(names: Iterable<string>): Promise<void> {
    const { etcd, prefix } = this.#parts;
    const removals = [...names].filter((name) => this.#grants.has(name)).map((name) => ({ remove: prefix + keyOfGrant(name) }));
    return writeAll(etcd, removals);
  }

  /** The list with this node's revocations added; null: it has them all. */
  #extended(text: string, unmirrored: ReadonlySet<string>): string | null {
    const { revoked } = this.#parts;
    const { lines } = parseRevocations(text);
    const { size } = lines;
    for (const [name, line] of revoked.lines) {
      // Older nodes delete the lines of expired grants, and would do so again and again.
      if (!lines.has(name) && namesSerial(line) && (unmirrored.has(name) || expiryOf(line) > Date.now())) lines.set(name, line);
    }
    return lines.size === size ? null : textOfLines([...lines.values()].filter((line) => !isSuperseded(line, revoked.horizonMs)).sort());
  }

  /** Resolves when the list has this node's revocations. @throws Error, one line; GrpcError */
  async putRevocations(): Promise<void> {
    if (!this.#isDirty && this.unmirrored.size === 0) return;
    const { etcd, prefix, state } = this.#parts;
    const unmirrored = new Set(this.unmirrored);
    const sameFormat = { key: prefix + Key.format(), modRevision: state.modRevision(Key.format()) };
    let [text, modRevision] = [state.text(REVOKED) ?? "", state.modRevision(REVOKED)];
    this.#isDirty = false;
    try {
      for (let value = this.#extended(text, unmirrored); value !== null; value = this.#extended(text, unmirrored)) {
        if (Buffer.byteLength(value) > REVOKED_MAX_BYTES) throw new Error(`their list has more than ${REVOKED_MAX_BYTES} bytes`);
        const key = prefix + REVOKED;
        if ((await etcd.txn([{ key, modRevision }, sameFormat], [{ put: key, value }])).succeeded) break;
        const found = await etcd.get(key);
        if ((found?.modRevision ?? 0) === modRevision || Buffer.from(found?.value ?? []).toString() === MOVED)
          throw new Error("the cluster format has just changed");
        [text, modRevision] = [Buffer.from(found?.value ?? []).toString(), found?.modRevision ?? 0];
      }
    } catch (error) {
      this.#isDirty = true;
      throw error;
    }
    for (const name of unmirrored) this.unmirrored.delete(name);
  }

  /** Call in format 6, when every revocation that this node has read is a record in etcd. @throws GrpcError */
  async retireRevocations(): Promise<void> {
    const { etcd, prefix, state } = this.#parts;
    this.unmirrored.clear();
    const key = prefix + REVOKED;
    if (state.text(REVOKED) !== MOVED) await etcd.txn([{ key, modRevision: state.modRevision(REVOKED) }], [{ put: key, value: MOVED }]);
  }

  /** Deletes the mirrored grants that this node has read. Call in format 6, when each is a record in etcd. @throws GrpcError */
  retireGrants(): Promise<void> {
    return this.deleteGrants(this.#grants.difference(this.#unread));
  }
}
