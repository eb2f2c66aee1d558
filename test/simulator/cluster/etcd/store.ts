/** The model's key-value store, with etcd's revisions and history. Keys are ASCII, so they sort as their bytes do. */
import { GrpcError, OUT_OF_RANGE } from "#node/cluster/etcd/grpc.ts";
import type { KeyEvent, KeyValue } from "#node/cluster/etcd/messages.ts";

/** `end` "": the one key; "\0": all keys from it on. */
export interface KeyRange {
  readonly key: string;
  readonly end: string;
}

export type Operation = { readonly put: Omit<KeyValue, "modRevision"> } | { readonly remove: KeyRange };

export function contains({ key, end }: KeyRange, candidate: string): boolean {
  return end === "" ? candidate === key : candidate >= key && (end === "\0" || candidate < end);
}

const compactedError = (): GrpcError => new GrpcError(OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted");
const futureError = (): GrpcError => new GrpcError(OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision");
const sizeOf = ({ key, value }: KeyValue): number => key.length + value.length;

export class Store {
  /** An empty etcd is at revision 1. */
  revision = 1;
  compacted = 0;
  /** Of all versions that are kept. */
  bytesInUse = 0;
  /** The versions of each key, oldest first. */
  readonly #versions = new Map<string, KeyEvent[]>();
  /** Since the last compaction, in order. */
  #events: KeyEvent[] = [];

  #requireReadable(revision: number): void {
    if (revision > this.revision) throw futureError();
    if (revision < this.compacted) throw compactedError();
  }

  /** In the order of their keys. `revision` 0: now. @throws GrpcError */
  range(range: KeyRange, revision = 0): KeyValue[] {
    const at = revision || this.revision;
    this.#requireReadable(at);
    const keys = range.end === "" ? [range.key] : [...this.#versions.keys()].filter((key) => contains(range, key)).sort();
    return keys.flatMap((key) => {
      const version = this.#versions.get(key)?.findLast(({ modRevision }) => modRevision <= at);
      return version === undefined || version.deleted ? [] : [version];
    });
  }

  /** All operations get one new revision, unless none changes anything. */
  apply(operations: readonly Operation[]): void {
    const modRevision = this.revision + 1;
    const events = new Map<string, KeyEvent>();
    for (const operation of operations) {
      if ("put" in operation) events.set(operation.put.key, { ...operation.put, modRevision, deleted: false });
      else
        for (const { key } of this.range(operation.remove))
          events.set(key, { key, value: new Uint8Array(0), lease: 0n, modRevision, deleted: true });
    }
    for (const event of events.values()) {
      if (!this.#versions.get(event.key)?.push(event)) this.#versions.set(event.key, [event]);
      this.#events.push(event);
      this.bytesInUse += sizeOf(event);
      this.revision = modRevision;
    }
  }

  removeLeased(lease: bigint): void {
    const leased = this.range({ key: "\0", end: "\0" }).filter((value) => value.lease === lease);
    this.apply(leased.map(({ key }) => ({ remove: { key, end: "" } })));
  }

  /** The changes from a revision on. */
  eventsFrom(revision: number): KeyEvent[] {
    return this.#events.slice(this.#events.findLastIndex(({ modRevision }) => modRevision < revision) + 1);
  }

  /** `dropsDeletions`: also those at that very revision, as etcd did before 3.4.34 and 3.5.16. @throws GrpcError */
  compact(revision: number, dropsDeletions: boolean): void {
    if (revision <= this.compacted) throw compactedError();
    this.#requireReadable(revision);
    this.compacted = revision;
    this.#events = this.eventsFrom(revision).filter((event) => !(dropsDeletions && event.deleted && event.modRevision === revision));
    for (const [key, versions] of this.#versions) {
      const current = versions.findLastIndex(({ modRevision }) => modRevision <= revision);
      for (const old of versions.splice(0, versions[current]?.deleted ? current + 1 : current)) this.bytesInUse -= sizeOf(old);
      if (versions.length === 0) this.#versions.delete(key);
    }
  }
}
