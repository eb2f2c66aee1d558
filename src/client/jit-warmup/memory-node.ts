/** A storage node in memory, for one client that changes nothing twice. It checks no preconditions, and grants every lease. */
import { byteText } from "../../protocol/codec/byte-text.ts";
import { INSTANCE_ID_BYTES, ROOT_INO } from "../../protocol/limits.ts";
import type { Counters, Delta, InodeBundle, InodeWant, ListEntry, ResponseOf, StoredRecord } from "../../protocol/messages.ts";
import { dentryPrefix, inodeKey, regionKey } from "../../protocol/model/record-keys.ts";
import type { ChunkNode } from "../../transfer/chunk-node.ts";
import { type HandlerTable, serveFrames } from "../../transport/rpc-server/frame-server.ts";
import type { Connection, Transport } from "../../transport/transport.ts";

/** Longer than the warm-up, so that no lease expires. */
const LEASE_MS = 60_000;
const NO_COUNTERS: Counters = { links: 0, entries: 0, mtimeSec: 0, mtimeNsec: 0, bumps: 0 };
const ID = new Uint8Array(INSTANCE_ID_BYTES);
const STORE = { instance: ID, start: 1, startId: ID, knowsLastStart: true, namespaces: [] };

export class MemoryNode implements Transport, ChunkNode {
  readonly name = "memory";
  readonly #records = new Map<string, StoredRecord>();
  readonly #counters = new Map<number, Counters>();
  readonly #chunks = new Map<string, Uint8Array>();
  #seq = 0;
  #nextIno = ROOT_INO + 1;

  readonly #handlers: Partial<HandlerTable> = {
    hello: () => ({
      response: { nodeVersion: "1", cluster: "c", tenant: "t", leaseMs: LEASE_MS, resumed: false, members: [], store: STORE },
    }),
    credit: ({ bytes }) => ({ response: { granted: bytes, overQuota: false, isOwnDisk: true } }),
    namespaceCredit: ({ bytes }) => ({ response: { granted: bytes, overQuota: false, isOwnDisk: true } }),
    inoGrant: ({ count }) => {
      this.#nextIno += count;
      return { response: { first: this.#nextIno - count, count } };
    },
    commit: ({ delta }) => ({ response: this.#commit(delta) }),
    get: ({ keys }) => ({ response: { records: keys.map((key) => this.#record(key)) } }),
    inode: ({ ino, want }) => ({ response: { inode: this.#inode(ino, want) } }),
    lookup: ({ key, want, leaseParent }) => {
      const dentry = this.#record(key);
      return { response: { dentry, inode: dentry && this.#inode(dentry.link, want), parentLeased: leaseParent } };
    },
    list: ({ dir, want, leaseDir }) => {
      const counters = this.#counters.get(dir) ?? NO_COUNTERS;
      return { response: { entries: this.#list(dir, want), more: false, counters, dirLeased: leaseDir } };
    },
  };

  listen(): never {
    throw new Error("a node in memory cannot listen");
  }

  connect(): Promise<Connection> {
    const [client, node] = connectedPair();
    serveFrames(node, {
      handle: (op, request, body, id) => {
        const handler = this.#handlers[op] as HandlerTable[typeof op] | undefined;
        if (handler === undefined) throw new Error(`a node in memory does not support ${op}`);
        return handler(request, body, id);
      },
    });
    return Promise.resolve(client);
  }

  #record(key: Uint8Array): StoredRecord | null {
    return this.#records.get(byteText(key)) ?? null;
  }

  #inode(ino: number, { lease, region0MaxBytes }: InodeWant): InodeBundle {
    const region0 = region0MaxBytes > 0 ? this.#record(regionKey(ino, 0)) : null;
    return { ino, attr: this.#record(inodeKey(ino)), counters: this.#counters.get(ino) ?? null, region0, leased: lease };
  }

  #list(dir: number, want: InodeWant): ListEntry[] {
    const prefix = byteText(dentryPrefix(dir));
    const keys = [...this.#records.keys()].filter((key) => key.startsWith(prefix)).sort();
    return keys.map((key) => {
      const dentry = this.#records.get(key) as StoredRecord;
      return { hash: Buffer.from(key.slice(prefix.length), "latin1"), dentry, inode: this.#inode(dentry.link, want) };
    });
  }

  #commit({ puts, bumps, leases }: Delta): ResponseOf<"commit"> {
    const seq = ++this.#seq;
    for (const { key, link, value } of puts) this.#records.set(byteText(key), { version: seq, link, value });
    const counters = bumps.map(({ ino, links, entries, mtimeSec, mtimeNsec }) => {
      const before = this.#counters.get(ino) ?? NO_COUNTERS;
      const after = { links: before.links + links, entries: before.entries + entries, mtimeSec, mtimeNsec, bumps: before.bumps + 1 };
      this.#counters.set(ino, after);
      return after;
    });
    // No exclusive lease: the timer of a batch could outlive the scratch mount's journal.
    return { ok: true, seq, counters, leased: leases, exclusive: [], replayed: false };
  }

  readonly put: ChunkNode["put"] = (id, sealed) => {
    this.#chunks.set(byteText(id), sealed.slice());
    return Promise.resolve(null);
  };

  readonly get: ChunkNode["get"] = (id, offset, into) => {
    const sealed = this.#chunks.get(byteText(id)) ?? new Uint8Array();
    into.begin();
    into.write(sealed.subarray(offset, offset + into.length));
    return Promise.resolve(sealed.length);
  };
}

/** Each end delivers the bytes that it is given to the other, in a microtask. */
function connectedPair(): [Connection, Connection] {
  const endOf = (other: () => Connection): Connection => ({
    peer: { sanUris: [], serial: "", expiresAtMs: Number.POSITIVE_INFINITY },
    remoteAddress: "",
    localAddress: "",
    closed: false,
    acceptedBytes: 0,
    writtenBytes: 0,
    onData: () => {},
    onClose: () => {},
    send: (parts) => void queueMicrotask(() => other().onData(Buffer.concat(parts))),
    pause: () => {},
    resume: () => {},
    close: () => {},
    destroy: () => {},
  });
  const ends: [Connection, Connection] = [endOf(() => ends[1]), endOf(() => ends[0])];
  return ends;
}
