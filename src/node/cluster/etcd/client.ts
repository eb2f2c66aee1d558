/**
 * An etcd client. It keeps one connection, to the leader if that is known, and moves to the next member on failure. codec.ts
 * encodes a call, grpc.ts sends it, and watch-stream.ts carries the watches. etcd_pb.ts is generated from etcd.proto.
 */

import { isRemoteHttps } from "#common/config/loopback.ts";
import { discard } from "#common/discard.ts";
import {
  decodeAlarms,
  decodeClusterId,
  decodeLease,
  decodeRange,
  decodeStatus,
  decodeToken,
  decodeTxn,
  encodeAlarmEnd,
  encodeAuthenticate,
  encodeCompaction,
  encodeLease,
  encodeLeaseGrant,
  encodeRange,
  encodeTxn,
} from "./codec.ts";
import {
  callOnce,
  DEADLINE_EXCEEDED,
  type EtcdTls,
  FAILED_PRECONDITION,
  type GrpcChannel,
  GrpcError,
  INVALID_ARGUMENT,
  isAccessDenied,
  isCompacted,
  isPermanent,
  isStaleToken,
  NOT_FOUND,
  OUT_OF_RANGE,
  RESOURCE_EXHAUSTED,
  UNAVAILABLE,
} from "./grpc.ts";
import {
  type Change,
  type Compare,
  type EtcdStatus,
  endOfPrefix,
  INSECURE_SUFFIX,
  type KeyValue,
  type RangeOptions,
  type RangePage,
  type WatchResponse,
} from "./messages.ts";
import { etcdNetwork } from "./network.ts";
import { WatchStream } from "./watch-stream.ts";

export interface EtcdSettings {
  /** The members' addresses, each as http://HOST:PORT or https://HOST:PORT. */
  readonly endpoints: readonly string[];
  readonly tls?: EtcdTls;
  /** The login for etcd's access control. Without it, etcd takes the user from the client certificate. */
  readonly login?: { readonly user: string; readonly password: string } | undefined;
}

interface ListOptions {
  readonly end: string;
  readonly keysOnly: boolean;
  readonly since: number;
  readonly isLog: boolean;
}

/** After this timeout the client moves to the next member. */
const CALL_TIMEOUT_MS = 2_000;
/** Defragmentation copies the whole database. */
const DEFRAGMENT_TIMEOUT_MS = 60_000;
/** Pause between retries of an idempotent call. */
const RETRY_PAUSE_MS = 50;
/** Keys in one response. Log entries have up to 64 KiB each. */
const PAGE_KEYS = 256;
/** etcd walks its index to the end of the range for every page. A fixed number of passes keeps a listing linear. */
const INDEX_PASSES = 16;
/** A quota changes only when its member restarts, and reading it costs the member all its metrics. */
const QUOTA_CACHE_MS = 60_000;
/** A member logs a warning for each client that it rejects, so one that has done so is left alone for this long. */
const PROTECTED_CACHE_MS = 600_000;
/** A key where the clusters have theirs. It need not exist. */
const PROBE_KEY = "kiseki/";
/** Statuses by which a healthy member refuses. */
const REFUSALS: readonly number[] = [INVALID_ARGUMENT, NOT_FOUND, RESOURCE_EXHAUSTED, FAILED_PRECONDITION, OUT_OF_RANGE];
const RANGE = "/etcdserverpb.KV/Range";
const TXN = "/etcdserverpb.KV/Txn";
const STATUS = "/etcdserverpb.Maintenance/Status";
const NOTHING = new Uint8Array(0);
/** Some versions of etcd show a member's status only to the role root. */
const DENIED_STATUS: EtcdStatus = { version: null, bytes: null, quotaBytes: null, isLeader: false, alarms: [] };

/** @throws GrpcError */
function statusFrom(response: Promise<Uint8Array>): Promise<EtcdStatus> {
  return response.then(decodeStatus, (error: unknown) => {
    if (isAccessDenied(error)) return DENIED_STATUS;
    throw error;
  });
}

export class EtcdClient {
  readonly #settings: EtcdSettings;
  #connection: GrpcChannel | null = null;
  /** The member of #connection. */
  #url = "";
  /** Carries the values of logs while any is being listed. On a slow link, the lease's keep-alives could not wait behind them. */
  #logConnection: GrpcChannel | null = null;
  #logListings = 0;
  #next: number;
  #closed = false;
  /** The authentication token. It is null if the client has to authenticate, and "" if etcd needs no token. */
  #token: string | null;
  readonly #authenticating = new Map<GrpcChannel, Promise<string>>();
  /** etcd's revision at the last keep-alive. */
  #committed = 0;
  readonly #quotas = new Map<string, { bytes: number; untilMs: number }>();
  /** The performance.now() until which each member counts as protected from anonymous clients. */
  readonly #protectedUntilMs = new Map<string, number>();

  constructor(settings: EtcdSettings) {
    this.#settings = settings;
    this.#token = settings.login === undefined ? "" : null;
    this.#next = Math.floor(Math.random() * settings.endpoints.length);
  }

  #connect(): GrpcChannel {
    if (this.#closed) throw new GrpcError(UNAVAILABLE, "the client is closed");
    if (this.#connection?.closed === false) return this.#connection;
    const { endpoints, tls } = this.#settings;
    this.#url = endpoints[this.#next++ % endpoints.length] as string;
    this.#connection = etcdNetwork.connect(this.#url, tls);
    return this.#connection;
  }

  #connectForLogs(): GrpcChannel {
    // The main connection chooses the member.
    this.#connect();
    if (this.#logConnection?.closed !== false) this.#logConnection = etcdNetwork.connect(this.#url, this.#settings.tls);
    return this.#logConnection;
  }

  /** Concurrent calls to one member share an attempt, which costs it a bcrypt hash. @throws GrpcError */
  #authenticate(connection: GrpcChannel): Promise<string> {
    const running = this.#authenticating.get(connection);
    if (running !== undefined) return running;
    const { user = "", password = "" } = this.#settings.login ?? {};
    const request = encodeAuthenticate(user, password);
    const attempt = callOnce(connection, { path: "/etcdserverpb.Auth/Authenticate", request, timeoutMs: CALL_TIMEOUT_MS })
      .then(decodeToken, (error: unknown) => {
        if (error instanceof GrpcError && error.message.includes("authentication is not enabled")) return "";
        throw error;
      })
      .then((token) => {
        this.#token = token;
        return token;
      })
      .finally(() => this.#authenticating.delete(connection));
    this.#authenticating.set(connection, attempt);
    return attempt;
  }

  /** Calls one member, and renews the token if it has to. @throws GrpcError */
  async #send(connection: GrpcChannel, path: string, request: Uint8Array, timeoutMs: number): Promise<Uint8Array> {
    const token = this.#token ?? (await this.#authenticate(connection));
    try {
      return await callOnce(connection, { path, request, timeoutMs, token });
    } catch (error) {
      // Without a token, access control may have been enabled since the last attempt.
      if (this.#settings.login === undefined || !(token === "" ? isAccessDenied(error) : isStaleToken(error))) throw error;
      if (this.#token === token) this.#token = null;
      return await callOnce(connection, { path, request, timeoutMs, token: this.#token ?? (await this.#authenticate(connection)) });
    }
  }

  /** Calls a given member on a connection of its own. @throws GrpcError */
  async #sendTo(url: string, path: string, timeoutMs: number): Promise<Uint8Array> {
    const connection = etcdNetwork.connect(url, this.#settings.tls);
    try {
      return await this.#send(connection, path, NOTHING, timeoutMs);
    } finally {
      connection.close();
    }
  }

  /** One attempt. After a failure the next call uses another member. @throws GrpcError, although the call may have been applied */
  async #call(path: string, request: Uint8Array, timeoutMs = CALL_TIMEOUT_MS, connection = this.#connect()): Promise<Uint8Array> {
    try {
      return await this.#send(connection, path, request, timeoutMs);
    } catch (error) {
      // Keep the connection after a mere refusal: other calls are waiting on it.
      if (!(isAccessDenied(error) || (error instanceof GrpcError && REFUSALS.includes(error.status)))) connection.close();
      throw error instanceof GrpcError && isAccessDenied(error) && (path === RANGE || path === TXN) ? this.#withRemedy(error) : error;
    }
  }

  #withRemedy({ status, message }: GrpcError): GrpcError {
    const { login } = this.#settings;
    const remedy =
      login === undefined
        ? "give the cluster a user (cluster init --etcd-user) or client certificate that may read and write below kiseki/"
        : `check the password of user ${login.user}, and that it may read and write below kiseki/`;
    return new GrpcError(status, `etcd denies access (${message}): ${remedy}`);
  }

  /** Like #call, for idempotent calls: tries every member twice. */
  async #retry(path: string, request: Uint8Array, connect = (): GrpcChannel => this.#connect()): Promise<Uint8Array> {
    for (let left = 2 * this.#settings.endpoints.length; ; left--) {
      try {
        return await this.#call(path, request, CALL_TIMEOUT_MS, connect());
      } catch (error) {
        if (left <= 1 || this.#closed || isPermanent(error)) throw error;
        await Bun.sleep(RETRY_PAUSE_MS);
      }
    }
  }

  /** Applies all changes, or none if a comparison fails. @throws GrpcError, although the changes may have been applied */
  async txn(compares: readonly Compare[], changes: readonly Change[]): Promise<{ succeeded: boolean; revision: number }> {
    return decodeTxn(await this.#call(TXN, encodeTxn(compares, changes)));
  }

  async #range(key: string, end: string | undefined, options: RangeOptions): Promise<RangePage> {
    return decodeRange(await this.#retry(RANGE, encodeRange(key, end, options)));
  }

  /** Like #range, but it reads the present revision if etcd has discarded the requested one. */
  async #rangeOfLog(key: string, end: string, options: RangeOptions): Promise<RangePage> {
    const connect = (): GrpcChannel => (options.keysOnly === true ? this.#connect() : this.#connectForLogs());
    try {
      return decodeRange(await this.#retry(RANGE, encodeRange(key, end, options), connect));
    } catch (error) {
      if (!isCompacted(error)) throw error;
      return decodeRange(await this.#retry(RANGE, encodeRange(key, end, { ...options, revision: 0 }), connect));
    }
  }

  async get(key: string): Promise<KeyValue | null> {
    return (await this.#range(key, undefined, { limit: 1 })).values[0] ?? null;
  }

  /**
   * All keys under the prefix and before `end`, at one revision. `since` selects keys written at or after that revision.
   * With `isLog`, the listing may outlast etcd's history. It then lacks the keys that were deleted or written again meanwhile.
   */
  async list(
    prefix: string,
    { end = endOfPrefix(prefix), keysOnly = false, since = 0, isLog = false } = {},
  ): Promise<{ revision: number; values: KeyValue[] }> {
    if (isLog) this.#logListings++;
    try {
      return await this.#list(prefix, { end, keysOnly, since, isLog });
    } finally {
      // A firewall may silently drop an idle connection, and the next failover would then wait for a timeout.
      if (isLog && --this.#logListings === 0) this.#logConnection?.close();
    }
  }

  async #list(prefix: string, { end, keysOnly, since, isLog }: ListOptions): Promise<{ revision: number; values: KeyValue[] }> {
    const range = isLog ? this.#rangeOfLog.bind(this) : this.#range.bind(this);
    const hasKeysFirst = since > 1 || isLog;
    let page = await range(prefix, end, { limit: PAGE_KEYS, keysOnly: keysOnly || hasKeysFirst });
    const { revision } = page;
    const values: KeyValue[] = [];
    const keep = (found: readonly KeyValue[]): void => {
      for (const value of found) if (value.modRevision <= revision) values.push({ ...value, value: value.value.slice() });
    };
    const limit = Math.max(PAGE_KEYS, Math.ceil(page.count / INDEX_PASSES));
    // Keys come in large pages, and their values from ranges that are closed at both ends.
    for (let isComplete = keysOnly || !hasKeysFirst; ; isComplete = keysOnly) {
      const wanted = page.values.filter(({ modRevision }) => modRevision >= since && modRevision <= revision);
      if (isComplete) keep(wanted);
      for (let at = 0; !isComplete && at < wanted.length; at += PAGE_KEYS) {
        const part = wanted.slice(at, at + PAGE_KEYS);
        // There is a second page only if a log has grown, and is read at a later revision.
        for (let from = part[0]?.key; from !== undefined;) {
          const found = await range(from, `${part.at(-1)?.key}\0`, { limit: PAGE_KEYS, revision, since });
          keep(found.values);
          from = found.more ? `${found.values.at(-1)?.key}\0` : undefined;
        }
      }
      const last = page.values.at(-1);
      if (!page.more || last === undefined) return { revision, values };
      page = await range(`${last.key}\0`, end, { limit, revision, keysOnly: true });
    }
  }

  /** Differs between two etcd clusters, also where one was restored from the other's snapshot at other addresses. @throws GrpcError */
  async clusterId(readableKey: string): Promise<bigint> {
    return decodeClusterId(await this.#retry(RANGE, encodeRange(readableKey, undefined, { limit: 1 })));
  }

  /** A stream for watches, on a connection of its own. */
  watches(): WatchStream {
    const { endpoints, tls } = this.#settings;
    return new WatchStream(
      etcdNetwork.connect(endpoints[this.#next++ % endpoints.length] as string, tls),
      this.#token ?? "",
      () => this.#committed,
    );
  }

  /** Watches the keys under the prefix and before `end`, starting at a revision. `done` settles when the watch ends. */
  watch(
    prefix: string,
    fromRevision: number,
    onResponse: (reply: WatchResponse) => void,
    end = endOfPrefix(prefix),
  ): { done: Promise<void>; cancel: () => void } {
    const stream = this.watches();
    stream.begin({ key: prefix, end, fromRevision }, onResponse);
    return { done: stream.done, cancel: () => stream.close() };
  }

  async grantLease(ttlSeconds: number): Promise<{ id: bigint; ttlSeconds: number }> {
    return decodeLease(await this.#call("/etcdserverpb.Lease/LeaseGrant", encodeLeaseGrant(ttlSeconds)));
  }

  /**
   * A deposed leader that does not know it yet, for example because its disk hangs, still confirms keep-alives while its successor lets the lease expire.
   * So a keep-alive counts only if a linearizable read of `probeKey`, sent with it, finds the same Raft term: a later leader restarts every lease's time.
   * @returns how many seconds the lease lasts from the call on; 0: it is over @throws GrpcError
   */
  async keepLease(id: bigint, probeKey: string, timeoutMs: number): Promise<number> {
    const [renewed, read] = await Promise.all([
      this.#call("/etcdserverpb.Lease/LeaseKeepAlive", encodeLease(id), timeoutMs).then(decodeLease),
      this.#call(RANGE, encodeRange(probeKey, undefined, { limit: 1, keysOnly: true }), timeoutMs).then(decodeRange),
    ]);
    this.#committed = read.revision;
    if (renewed.term !== read.term) throw new GrpcError(UNAVAILABLE, "etcd's leader changed during a keep-alive");
    return renewed.ttlSeconds;
  }

  async revokeLease(id: bigint): Promise<void> {
    await this.#call("/etcdserverpb.Lease/LeaseRevoke", encodeLease(id));
  }

  /**
   * Discards the revisions before this one, unless that is already done. `physical` waits until the member has freed them. @throws GrpcError
   */
  async compact(revision: number, physical = false): Promise<void> {
    try {
      await this.#call(
        "/etcdserverpb.KV/Compact",
        encodeCompaction(revision, physical),
        physical ? DEFRAGMENT_TIMEOUT_MS : CALL_TIMEOUT_MS,
      );
    } catch (error) {
      if (!isCompacted(error)) throw error;
    }
  }

  /**
   * Frees an etcd at its quota: compacts all old revisions, defragments one member at a time, and disarms the alarm. A member is unresponsive
   * while it defragments. @throws GrpcError
   */
  async freeSpace(): Promise<void> {
    const unlessDenied = (error: unknown): void => {
      if (isAccessDenied(error)) throw error;
      discard(error);
    };
    // Any user may send an empty transaction, also at the quota.
    const { revision } = decodeTxn(await this.#retry(TXN, encodeTxn([], [])));
    await this.compact(revision, true).catch(unlessDenied);
    // A member that is down is defragmented the next time the quota is reached.
    for (const url of this.#settings.endpoints)
      await this.#sendTo(url, "/etcdserverpb.Maintenance/Defragment", DEFRAGMENT_TIMEOUT_MS).catch(unlessDenied);
    const alarms = decodeAlarms(await this.#retry("/etcdserverpb.Maintenance/Alarm", NOTHING));
    for (const member of alarms) await this.#retry("/etcdserverpb.Maintenance/Alarm", encodeAlarmEnd(member));
  }

  /** Directs calls to the leader. Another member would forward each write, which adds latency. @throws GrpcError */
  async findLeader(): Promise<void> {
    const { endpoints } = this.#settings;
    const { isLeader, version } = await statusFrom(this.#call(STATUS, NOTHING));
    if (isLeader || version === null || endpoints.length === 1) return;
    const leader = (await Promise.all(endpoints.map((url) => this.#status(url)))).findIndex((status) => status?.isLeader === true);
    if (leader < 0) return;
    this.#connection?.retire();
    this.#next = leader;
  }

  /** Resolves if the member responds. @throws GrpcError, and the TLS library's errors for an invalid certificate or key */
  async ping(url: string): Promise<void> {
    await statusFrom(this.#sendTo(url, STATUS, CALL_TIMEOUT_MS));
  }

  #status(url: string): Promise<EtcdStatus | null> {
    return statusFrom(this.#sendTo(url, STATUS, CALL_TIMEOUT_MS)).catch((error: unknown) => discard(error) ?? null);
  }

  /** Before etcd 3.6, only the metrics have the quota. */
  async #quota(url: string): Promise<number | null> {
    const cached = this.#quotas.get(url);
    if (cached !== undefined && performance.now() < cached.untilMs) return cached.bytes;
    const found = Number(/^etcd_server_quota_backend_bytes (\S+)\n/m.exec(await etcdNetwork.readMetrics(url, this.#settings.tls))?.[1]);
    const bytes = found > 0 ? found : null;
    if (bytes !== null) this.#quotas.set(url, { bytes, untilMs: performance.now() + QUOTA_CACHE_MS });
    return bytes;
  }

  /**
   * Whether a member serves a client that has neither a certificate nor a password. Loopback and endpoints with INSECURE_SUFFIX are exempt.
   * So is http://, which `kiseki cluster init` accepts for another host only with --insecure-etcd.
   */
  async #isOpen(url: string): Promise<boolean> {
    if (!isRemoteHttps(url) || url.endsWith(INSECURE_SUFFIX) || performance.now() < (this.#protectedUntilMs.get(url) ?? 0)) return false;
    const connection = etcdNetwork.connect(url, { ca: this.#settings.tls?.ca });
    try {
      const request = encodeRange(PROBE_KEY, undefined, { limit: 1, keysOnly: true, serializable: true });
      await callOnce(connection, { path: RANGE, request, timeoutMs: CALL_TIMEOUT_MS });
      return true;
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      if (error.status !== DEADLINE_EXCEEDED) this.#protectedUntilMs.set(url, performance.now() + PROTECTED_CACHE_MS);
      return false;
    } finally {
      connection.close();
    }
  }

  /** The status of each endpoint; null if it does not respond. */
  async statuses(): Promise<{ endpoint: string; status: EtcdStatus | null; isOpen: boolean }[]> {
    return await Promise.all(
      this.#settings.endpoints.map(async (endpoint) => {
        const status = await this.#status(endpoint);
        const isOpen = status !== null && (await this.#isOpen(endpoint));
        return { endpoint, isOpen, status: status && { ...status, quotaBytes: status.quotaBytes ?? (await this.#quota(endpoint)) } };
      }),
    );
  }

  [Symbol.dispose](): void {
    this.close();
  }

  close(): void {
    this.#closed = true;
    this.#connection?.close();
    this.#logConnection?.close();
  }
}
