/**
 * Sends a client's reads of snapshots to one of the tenant's replicas. Each session ranks the replicas differently, so many clients spread
 * evenly over them, at the cost of one more connection each. The owner serves whatever a replica does not.
 */
import { messageOf } from "#common/message-of.ts";
import type { OperationTimes } from "#common/metrics/operation-times.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Member, OpName, RequestOf } from "#common/protocol/messages.ts";
import type { CallOptions, CallResult, ClientRequestOp, NodeClientOptions } from "./node-client-options.ts";
import type { KnownStore } from "./rollback-detector.ts";

/** A replica that takes longer is skipped. */
const TIMEOUT_MS = 2_000;
const SKIP_MS = 10_000;
/** A replica that lacks the snapshot is probably a moment behind the log. */
const BEHIND_MS = 500;

/** The part of NodeClient that this file needs. */
interface Client {
  readonly connected: boolean;
  readonly knownStore: KnownStore | null;
  readonly times: OperationTimes<OpName>;
  connect(): Promise<unknown>;
  call<O extends ClientRequestOp>(op: O, request: RequestOf<O>, options?: CallOptions): Promise<CallResult<O>>;
  abandon(): void;
}

interface Replica {
  readonly address: string;
  readonly client: Client;
  behindUntilMs: number;
}

export class SnapshotRoute {
  readonly #owner: Client;
  readonly #options: NodeClientOptions;
  readonly #createClient: (options: NodeClientOptions) => Client;
  /** The owner and the replicas, in this session's order. */
  #ranked: readonly Member[] = [];
  #staleAtMs = 0;
  readonly #skipUntilMs = new Map<string, number>();
  #replica: Replica | null = null;
  #isClosed = false;

  /** `options` are those of `owner`. */
  constructor(owner: Client, options: NodeClientOptions, createClient: (options: NodeClientOptions) => Client) {
    this.#owner = owner;
    this.#options = options;
    this.#createClient = createClient;
  }

  /** Sends a request to a replica, or returns null if the owner must serve it. A promise resolves to null likewise, and never rejects. */
  call<O extends ClientRequestOp>(op: O, request: RequestOf<O>, options: CallOptions): Promise<CallResult<O> | null> | null {
    const replica = this.#choose();
    const startMs = performance.now();
    if (replica === null || !replica.client.connected || startMs < replica.behindUntilMs) return null;
    return replica.client.call(op, request, { ...options, timeoutMs: TIMEOUT_MS }).then(
      (result) => {
        this.#owner.times.of(op).ended(performance.now() - startMs);
        return result;
      },
      (error: unknown) => {
        if (error instanceof NodeError && error.code === "not_found") replica.behindUntilMs = performance.now() + BEHIND_MS;
        else if (options.signal?.aborted !== true) this.#skip(replica, messageOf(error));
        return null;
      },
    );
  }

  #choose(): Replica | null {
    const now = performance.now();
    if (now >= this.#staleAtMs && this.#owner.connected) void this.#discover(now);
    const isUsable = ({ address, role }: Member): boolean =>
      role === "owner" ? this.#owner.connected : now >= (this.#skipUntilMs.get(address) ?? 0);
    const best = this.#ranked.find(isUsable);
    if (best === undefined || best.role === "owner") return null;
    if (this.#replica?.address !== best.address) this.#connect(best.address);
    return this.#replica;
  }

  async #discover(now: number): Promise<void> {
    this.#staleAtMs = now + SKIP_MS;
    const found = await this.#owner.call("discover", {}).catch(() => null);
    if (found === null) return;
    const rank = ({ address }: Member): bigint => Bun.hash.xxHash64(this.#options.sessionId, Bun.hash.xxHash64(address));
    this.#ranked = found.response.members.filter(({ role }) => role !== "other").sort((a, b) => (rank(a) < rank(b) ? -1 : 1));
    this.#staleAtMs = now + found.response.ttlMs;
  }

  #connect(address: string): void {
    this.#disconnect();
    if (this.#isClosed) return;
    const { onMembers: _, onRevoked: __, acknowledged: ___, ...settings } = this.#options;
    const client = this.#createClient({
      ...settings,
      addrs: [address],
      role: "chunks",
      knownStore: this.#owner.knownStore,
      onState: (state, { reason = "" }) => {
        if (state === "disconnected") this.#skip(replica, reason);
      },
    });
    const replica = { address, client, behindUntilMs: 0 };
    this.#replica = replica;
    client.connect().catch((error: unknown) => this.#skip(replica, messageOf(error)));
  }

  #skip(replica: Replica, reason: string): void {
    if (this.#replica !== replica) return;
    this.#options.logger?.warn({ addr: replica.address }, `the replica is skipped for ${SKIP_MS / 1_000} s: ${reason}`);
    this.#skipUntilMs.set(replica.address, performance.now() + SKIP_MS);
    this.#disconnect();
  }

  #disconnect(): void {
    const replica = this.#replica;
    this.#replica = null;
    // The replica's requests in flight fail, and fall back at once.
    replica?.client.abandon();
  }

  /** The nodes or their roles have changed. */
  membersChanged(): void {
    this.#staleAtMs = 0;
  }

  /** A caller has found a response invalid, which may have been the replica's. */
  rejectResponse(what: string): void {
    if (this.#replica !== null) this.#skip(this.#replica, `invalid response: ${what}`);
  }

  close(): void {
    this.#isClosed = true;
    this.#disconnect();
  }
}
