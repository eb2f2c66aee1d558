/** A client of an etcd cluster: one connection at a time, to the leader where it is known, and to the next member when one fails. */
import type { TlsIdentity } from "../../../transport/transport.ts";
import { GrpcConnection, GrpcError, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, UNAVAILABLE } from "./grpc.ts";
import {
  type Change,
  type Compare,
  decodeAlarms,
  decodeLease,
  decodeRange,
  decodeStatus,
  decodeTxn,
  type EtcdStatus,
  encodeAlarmEnd,
  encodeCompaction,
  encodeLease,
  encodeLeaseGrant,
  encodeRange,
  encodeTxn,
  endOfPrefix,
  type KeyValue,
  type WatchAnswer,
} from "./messages.ts";
import { WatchStream } from "./watch-stream.ts";

export interface EtcdSettings {
  /** http://HOST:PORT or https://HOST:PORT, each. */
  readonly endpoints: readonly string[];
  /** Client certificate and CA, PEM; none: the system's CAs, no certificate. */
  readonly tls?: { readonly [part in keyof TlsIdentity]?: TlsIdentity[part] | undefined };
}

/** A member that has not answered by then is left for the next one. */
const CALL_TIMEOUT_MS = 2_000;
/** It copies the whole database. */
const DEFRAGMENT_TIMEOUT_MS = 60_000;
/** Between two tries of what may be asked again. */
const RETRY_PAUSE_MS = 50;
/** Keys of one answer: log entries have up to 64 KiB each. */
const PAGE_KEYS = 256;
/** Statuses by which a member that is well refuses: INVALID_ARGUMENT, NOT_FOUND, RESOURCE_EXHAUSTED, FAILED_PRECONDITION, OUT_OF_RANGE. */
const REFUSALS: readonly number[] = [INVALID_ARGUMENT, 5, RESOURCE_EXHAUSTED, 9, 11];

export class EtcdClient {
  readonly #settings: EtcdSettings;
  #connection: GrpcConnection | null = null;
  #next: number;
  #closed = false;

  constructor(settings: EtcdSettings) {
    this.#settings = settings;
    this.#next = Math.floor(Math.random() * settings.endpoints.length);
  }

  #connect(): GrpcConnection {
    if (this.#closed) throw new GrpcError(UNAVAILABLE, "the client is closed");
    if (this.#connection?.closed === false) return this.#connection;
    const { endpoints, tls } = this.#settings;
    const url = endpoints[this.#next++ % endpoints.length] as string;
    this.#connection = new GrpcConnection(url, tls);
    return this.#connection;
  }

  /** One try. After a failure the next call goes to another member. @throws GrpcError: it may have been done all the same */
  async #call(path: string, request: Uint8Array, timeoutMs = CALL_TIMEOUT_MS): Promise<Uint8Array> {
    const connection = this.#connect();
    try {
      return await connection.call(path, request, timeoutMs);
    } catch (error) {
      // Others wait for answers on it.
      if (!(error instanceof GrpcError && REFUSALS.includes(error.status))) connection.close();
      throw error;
    }
  }

  /** As #call, for what may be done twice: every member is tried, twice. */
  async #retry(path: string, request: Uint8Array): Promise<Uint8Array> {
    for (let left = 2 * this.#settings.endpoints.length; ; left--) {
      try {
        return await this.#call(path, request);
      } catch (error) {
        if (left <= 1 || this.#closed) throw error;
        await Bun.sleep(RETRY_PAUSE_MS);
      }
    }
  }

  /** All changes, or, when something does not compare, none. @throws GrpcError: it may have been done all the same */
  async txn(compares: readonly Compare[], changes: readonly Change[]): Promise<{ succeeded: boolean; revision: number }> {
    return decodeTxn(await this.#call("/etcdserverpb.KV/Txn", encodeTxn(compares, changes)));
  }

  async get(key: string): Promise<KeyValue | null> {
    return decodeRange(await this.#retry("/etcdserverpb.KV/Range", encodeRange(key, undefined, { limit: 1 }))).values[0] ?? null;
  }

  /** All keys that begin with the prefix (and come before `end`), at one revision. `since`: only what was written at that revision or later. */
  async list(
    prefix: string,
    { end = endOfPrefix(prefix), keysOnly = false, since = 0 } = {},
  ): Promise<{ revision: number; values: KeyValue[] }> {
    const values: KeyValue[] = [];
    let revision = 0;
    for (let from = prefix; ; ) {
      const request = encodeRange(from, end, { limit: PAGE_KEYS, revision, keysOnly, since });
      const page = decodeRange(await this.#retry("/etcdserverpb.KV/Range", request));
      revision ||= page.revision;
      for (const value of page.values) values.push({ ...value, value: value.value.slice() });
      const last = page.values.at(-1);
      if (!page.more || last === undefined) return { revision, values };
      from = `${last.key}\0`;
    }
  }

  /** A stream for watches, on a connection of its own. */
  watches(): WatchStream {
    const { endpoints, tls } = this.#settings;
    return new WatchStream(new GrpcConnection(endpoints[this.#next++ % endpoints.length] as string, tls));
  }

  /** Tells of each change of what begins with the prefix (and comes before `end`) from a revision on. `done` settles when that ends. */
  watch(
    prefix: string,
    fromRevision: number,
    onAnswer: (answer: WatchAnswer) => void,
    end = endOfPrefix(prefix),
  ): { done: Promise<void>; cancel: () => void } {
    const stream = this.watches();
    stream.begin({ key: prefix, end, fromRevision }, onAnswer);
    return { done: stream.done, cancel: () => stream.close() };
  }

  async grantLease(ttlSeconds: number): Promise<{ id: bigint; ttlSeconds: number }> {
    return decodeLease(await this.#call("/etcdserverpb.Lease/LeaseGrant", encodeLeaseGrant(ttlSeconds)));
  }

  /** @returns how many seconds it lasts from now on; 0: it is over */
  async keepLease(id: bigint, timeoutMs: number): Promise<number> {
    return decodeLease(await this.#call("/etcdserverpb.Lease/LeaseKeepAlive", encodeLease(id), timeoutMs)).ttlSeconds;
  }

  async revokeLease(id: bigint): Promise<void> {
    await this.#call("/etcdserverpb.Lease/LeaseRevoke", encodeLease(id));
  }

  /** Forgets what keys were before a revision. */
  async compact(revision: number): Promise<void> {
    await this.#call("/etcdserverpb.KV/Compact", encodeCompaction(revision, false));
  }

  /**
   * etcd is at its quota: has it forget all history, give back what its files have free, one member after the other, and take changes again. Each member is
   * deaf meanwhile. @throws GrpcError
   */
  async makeRoom(): Promise<void> {
    const nothing = new Uint8Array(0);
    const { revision } = decodeRange(await this.#retry("/etcdserverpb.KV/Range", encodeRange("\0", undefined, { limit: 1 })));
    // Somebody else may have just done it.
    await this.#call("/etcdserverpb.KV/Compact", encodeCompaction(revision, true), DEFRAGMENT_TIMEOUT_MS).catch(() => undefined);
    for (const url of this.#settings.endpoints) {
      const connection = new GrpcConnection(url, this.#settings.tls);
      // One that is down does it when it is back and the quota is reached again.
      await connection.call("/etcdserverpb.Maintenance/Defragment", nothing, DEFRAGMENT_TIMEOUT_MS).catch(() => undefined);
      connection.close();
    }
    const alarms = decodeAlarms(await this.#retry("/etcdserverpb.Maintenance/Alarm", nothing));
    for (const member of alarms) await this.#retry("/etcdserverpb.Maintenance/Alarm", encodeAlarmEnd(member));
  }

  /** Has calls go to the leader: another member only passes changes on to it, and each waits for that. @throws GrpcError */
  async findLeader(): Promise<void> {
    const { isLeader } = decodeStatus(await this.#call("/etcdserverpb.Maintenance/Status", new Uint8Array(0)));
    if (isLeader || this.#settings.endpoints.length === 1) return;
    const leader = (await this.statuses()).findIndex(({ status }) => status?.isLeader === true);
    if (leader < 0) return;
    this.#connection?.retire();
    this.#next = leader;
  }

  /** Of each endpoint; null: it does not answer. */
  async statuses(): Promise<{ endpoint: string; status: EtcdStatus | null }[]> {
    return await Promise.all(
      this.#settings.endpoints.map(async (endpoint) => {
        const connection = new GrpcConnection(endpoint, this.#settings.tls);
        try {
          const answer = await connection.call("/etcdserverpb.Maintenance/Status", new Uint8Array(0), CALL_TIMEOUT_MS);
          return { endpoint, status: decodeStatus(answer) };
        } catch {
          return { endpoint, status: null };
        } finally {
          connection.close();
        }
      }),
    );
  }

  close(): void {
    this.#closed = true;
    this.#connection?.close();
  }
}
