/**
 * An etcd cluster in memory, which speaks etcd's protobuf messages, so kiseki's real client runs against it. conformance.ts holds it to the real etcd.
 * Raft is not modelled: all members share one store, and a request takes effect at one instant. The members differ in what they can serve.
 */
import { DATA_LOSS, GrpcError, INVALID_ARGUMENT, NOT_FOUND, RESOURCE_EXHAUSTED, UNAVAILABLE } from "#node/cluster/etcd/grpc.ts";
import { Access } from "./access.ts";
import { comparesHold, operationsOf, readRange } from "./key-value.ts";
import { ProtoFields, ProtoWriter } from "./protobuf.ts";
import { type Operation, Store } from "./store.ts";
import type { EtcdVersion } from "./versions.ts";
import { Watches } from "./watches.ts";

/** etcd's defaults. */
const QUOTA_BYTES = 2 * 1024 ** 3;
const REQUEST_MAX_BYTES = 1.5 * 1024 * 1024;
const ELECTION_MS = 1_000;
/** AlarmType, and AlarmRequest's actions. */
const ALARMS = ["NONE", "NOSPACE", "CORRUPT"] as const;
const [GET, ACTIVATE] = [0, 1];
const CLUSTER_ID = 0x6b697365n;

/**
 *     up        serves everything, given a quorum
 *     down      refuses connections
 *     frozen    accepts connections, and serves their requests when it is up again
 *     lagging   votes, but applies nothing: its watches stay alive and silent, and its calls wait
 *     deposed   a leader that the others have replaced and that does not know it: like lagging, but it confirms keep-alives and reports its old status
 */
export type MemberState = "up" | "down" | "frozen" | "lagging" | "deposed";

interface Lease {
  readonly ttlSeconds: number;
  expiry?: ReturnType<typeof setTimeout>;
}

interface Member {
  readonly id: number;
  state: MemberState;
  /** Where it stopped, while it is not up. */
  stopped: { readonly revision: number; readonly term: number; readonly leases: ReadonlyMap<bigint, Lease> };
  /** Requests that it cannot serve yet. */
  waiting: (() => void)[];
  readonly calls: Map<IncomingCall, Watches | null>;
}

/** The member's end of a gRPC call. */
export interface IncomingCall {
  readonly path: string;
  readonly token: string;
  respond(message: Uint8Array): void;
  finish(error: GrpcError | null): void;
}

export class EtcdModel {
  readonly store = new Store();
  readonly access = new Access();
  /** The work of all Range requests so far: see readRange. */
  rangeWork = 0;
  readonly #version: EtcdVersion;
  readonly #quotaBytes: number;
  readonly #members: Member[];
  readonly #leases = new Map<bigint, Lease>();
  readonly #alarms = new Set<number>();
  #leader: Member | undefined;
  #term = 2;
  #lastLease = 0n;
  /** The database file shrinks only by defragmentation. */
  #fileBytes = 0;

  constructor(version: EtcdVersion, { members = 1, quotaBytes = QUOTA_BYTES } = {}) {
    this.#version = version;
    this.#quotaBytes = quotaBytes;
    this.#members = Array.from({ length: members }, (_, i) => ({
      id: i + 1,
      state: "up",
      stopped: { revision: 0, term: 0, leases: new Map() },
      waiting: [],
      calls: new Map(),
    }));
    this.#leader = this.#members[0];
  }

  /** Its index; null: there is no quorum. */
  get leader(): number | null {
    return this.#leader === undefined ? null : this.#leader.id - 1;
  }

  #member(index: number): Member {
    const member = this.#members[index];
    if (member === undefined) throw new Error(`etcd has no member ${index}`);
    return member;
  }

  setState(index: number, state: MemberState): void {
    const member = this.#member(index);
    if (member.state === "up") member.stopped = { revision: this.store.revision, term: this.#term, leases: new Map(this.#leases) };
    member.state = state;
    if (state === "down") {
      member.waiting = [];
      for (const call of [...member.calls.keys()]) this.#finish(member, call, new GrpcError(UNAVAILABLE, "the connection to etcd ended"));
    }
    this.#elect();
    for (const other of this.#members) for (const retry of other.waiting.splice(0)) retry();
    this.#report();
  }

  #elect(): void {
    const voters = this.#members.filter(({ state }) => state === "up" || state === "lagging");
    const candidates = voters.length > this.#members.length / 2 ? voters.filter(({ state }) => state === "up") : [];
    if (this.#leader !== undefined && candidates.includes(this.#leader)) return;
    [this.#leader] = candidates;
    if (this.#leader !== undefined) this.#term++;
    // Only a leader lets leases expire, and a new one restarts their time.
    for (const id of this.#leases.keys()) this.#renew(id, ELECTION_MS);
    if (this.#leader !== undefined) return;
    for (const member of voters)
      for (const [call, watches] of [...member.calls])
        if (watches !== null) this.#finish(member, call, new GrpcError(UNAVAILABLE, "etcdserver: no leader"));
  }

  #renew(id: bigint, extraMs = 0): number {
    const lease = this.#leases.get(id);
    if (lease === undefined) return 0;
    clearTimeout(lease.expiry);
    if (this.#leader !== undefined) lease.expiry = setTimeout(() => this.#revoke(id), lease.ttlSeconds * 1_000 + extraMs).unref();
    return lease.ttlSeconds;
  }

  #revoke(id: bigint): void {
    clearTimeout(this.#leases.get(id)?.expiry);
    this.#leases.delete(id);
    this.store.removeLeased(id);
    this.#report();
  }

  #report(): void {
    for (const member of this.#members) if (member.state === "up") for (const watches of member.calls.values()) watches?.report();
  }

  #finish(member: Member, call: IncomingCall, error: GrpcError | null): void {
    if (member.calls.delete(call)) call.finish(error);
  }

  #response(member: Member): ProtoWriter {
    const { revision, term } = member.state === "up" ? { revision: this.store.revision, term: this.#term } : member.stopped;
    return new ProtoWriter().message(1, new ProtoWriter().number(1, CLUSTER_ID).number(2, member.id).number(3, revision).number(4, term));
  }

  /** A transaction that no client has sent. */
  apply(operations: readonly Operation[]): void {
    this.store.apply(operations);
    this.#report();
  }

  /** The member's /metrics. */
  metrics(index: number): string {
    return this.#member(index).state === "up" ? `etcd_server_quota_backend_bytes ${this.#quotaBytes.toExponential()}\n` : "";
  }

  /** A request that has arrived is served even if its client cancels the call, as a proposal to Raft is. */
  accept(index: number, call: IncomingCall): { received(message: Uint8Array): void; cancel(): void } {
    const member = this.#member(index);
    const watches = call.path.endsWith("/Watch") ? this.#watches(member, call) : null;
    member.calls.set(call, watches);
    const received = (message: Uint8Array): void => {
      if (member.state === "down") this.#finish(member, call, new GrpcError(UNAVAILABLE, "etcd can't be reached: ECONNREFUSED"));
      else if (!this.#canServe(member, call.path)) member.waiting.push(() => received(message));
      else if (watches === null) this.#serve(member, call, message);
      else if (this.#leader === undefined) this.#finish(member, call, new GrpcError(UNAVAILABLE, "etcdserver: no leader"));
      else if (member.calls.has(call)) watches.received(new ProtoFields(message));
    };
    return { received, cancel: () => void member.calls.delete(call) };
  }

  #canServe({ state }: Member, path: string): boolean {
    if (state === "frozen") return false;
    if (path.endsWith("/Watch") || path.endsWith("/Status")) return true;
    return state === "deposed" ? path.endsWith("/LeaseKeepAlive") : state === "up" && this.#leader !== undefined;
  }

  #watches(member: Member, call: IncomingCall): Watches {
    return new Watches({
      store: this.store,
      version: this.#version,
      applied: () => (member.state === "up" ? this.store.revision : member.stopped.revision),
      response: () => this.#response(member),
      send: (message) => call.respond(message),
      requireAccess: (key) => this.access.require(call.token, [key]),
    });
  }

  #serve(member: Member, call: IncomingCall, message: Uint8Array): void {
    try {
      if (message.length > REQUEST_MAX_BYTES) throw new GrpcError(INVALID_ARGUMENT, "etcdserver: request is too large");
      call.respond(this.#dispatch(member, call, new ProtoFields(message)).finish());
      this.#finish(member, call, null);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#finish(member, call, error);
    }
    this.#report();
  }

  #dispatch(member: Member, { path, token }: IncomingCall, request: ProtoFields): ProtoWriter {
    const response = this.#response(member);
    switch (path.slice(path.lastIndexOf("/") + 1)) {
      case "Range":
        this.access.require(token, [request.text(1)]);
        this.rangeWork += readRange(this.store, request, response);
        return response;
      case "Txn": {
        const succeeded = this.#txn(token, request);
        return this.#response(member).number(2, succeeded);
      }
      case "Compact":
        if (this.#version.compactionNeedsRoot) this.access.require(token, null);
        this.#requireWritable(0);
        this.store.compact(request.number(1), this.#version.dropsCompactedDeletions);
        return response;
      case "LeaseGrant":
        this.#requireWritable(1);
        this.#leases.set(++this.#lastLease, { ttlSeconds: request.number(1) });
        return response.number(2, this.#lastLease).number(3, this.#renew(this.#lastLease));
      case "LeaseKeepAlive": {
        const id = request.bigint(1);
        return response
          .number(2, id)
          .number(3, member.state === "deposed" ? (member.stopped.leases.get(id)?.ttlSeconds ?? 0) : this.#renew(id));
      }
      case "LeaseRevoke":
        this.#requireWritable(0);
        this.#requireLease(request.bigint(1));
        this.#revoke(request.bigint(1));
        return response;
      case "Authenticate":
        return response.bytes(2, this.access.authenticate(request.text(1), request.text(2)));
      case "Status":
        if (this.#version.statusNeedsRoot) this.access.require(token, null);
        return this.#status(member, response);
      case "Defragment":
        this.access.require(token, null);
        this.#fileBytes = this.store.bytesInUse;
        return response;
      case "Alarm":
        if (request.number(1) === ACTIVATE) this.#alarms.add(request.number(3));
        else if (request.number(1) !== GET) this.#alarms.delete(request.number(3));
        for (const alarm of this.#alarms) response.message(2, new ProtoWriter().number(1, member.id).number(2, alarm));
        return response;
      default:
        throw new Error(`the model of etcd lacks ${path}`);
    }
  }

  #requireLease(id: bigint): void {
    if (!this.#leases.has(id)) throw new GrpcError(NOT_FOUND, "etcdserver: requested lease not found");
  }

  /** `bytes`: that the request adds. */
  #requireWritable(bytes: number): void {
    if (this.#alarms.has(ALARMS.indexOf("CORRUPT"))) throw new GrpcError(DATA_LOSS, "etcdserver: corrupt cluster");
    if (bytes === 0) return;
    this.#fileBytes = Math.max(this.#fileBytes, this.store.bytesInUse);
    if (this.#fileBytes + bytes > this.#quotaBytes) this.#alarms.add(ALARMS.indexOf("NOSPACE"));
    if (this.#alarms.has(ALARMS.indexOf("NOSPACE"))) throw new GrpcError(RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded");
  }

  #txn(token: string, request: ProtoFields): boolean {
    const operations = operationsOf(request);
    const puts = operations.flatMap((operation) => ("put" in operation ? [operation.put] : []));
    this.access.require(
      token,
      operations.map((operation) => ("put" in operation ? operation.put : operation.remove).key),
    );
    this.#requireWritable(puts.reduce((sum, { key, value }) => sum + key.length + value.length, 0));
    if (!comparesHold(this.store, request)) return false;
    for (const { lease } of puts) if (lease !== 0n) this.#requireLease(lease);
    this.store.apply(operations);
    return true;
  }

  #status(member: Member, response: ProtoWriter): ProtoWriter {
    const leader = member.state === "deposed" ? member : this.#leader;
    response.bytes(2, this.#version.version).number(3, Math.max(this.#fileBytes, this.store.bytesInUse));
    for (const alarm of this.#alarms) response.bytes(8, `memberID:${member.id} alarm:${ALARMS[alarm]} `);
    return response.number(4, leader?.id ?? 0).number(12, this.#version.hasQuotaInStatus ? this.#quotaBytes : 0);
  }
}
