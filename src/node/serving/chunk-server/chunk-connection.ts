/**
 * One chunk-only connection (hello with the role "chunks"). It belongs to no session. The process that accepts it must call `closeIfEnded`
 * regularly, and close it when its certificate is revoked.
 */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { DISCOVER_TTL_MS } from "#common/protocol/limits.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import { isSnapshotRead, type SnapshotReadOp } from "#common/protocol/model/snapshots.ts";
import type { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import type { ClientOpName, FrameHandler, FrameSession, Reply } from "#common/transport/rpc-server/frame-server.ts";
import type { Payer } from "#common/transport/rpc-server/load.ts";
import type { AuditedPeer, AuditLog } from "#node/access/audit-log.ts";
import { describeRequest, isAudited, isRefusal } from "#node/access/audited-requests.ts";
import { ScopeError } from "#node/access/grant-access.ts";
import type { GrantValidity } from "#node/coherence/sessions/grant.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import type { TrafficTally } from "#node/monitoring/clients/traffic-tally.ts";
import { DONE, then } from "#node/replies.ts";
import type { AdmissionControl } from "../admission.ts";
import { chunkReply } from "../chunk-reply.ts";
import { ConnectionFabric, type Fabrics } from "../fabric/connection-fabric.ts";
import { requestQueues } from "../request-queues.ts";
import type { ChunkClient } from "./chunk-authority.ts";
import type { ChunkServer } from "./chunk-server.ts";

/** The parts of a process that its chunk-only connections use. */
export interface ChunkServices {
  readonly server: ChunkServer;
  readonly scheduler: FairScheduler;
  readonly traffic: TrafficTally;
  readonly admission: Pick<AdmissionControl, "greeted" | "tenantLeft">;
  readonly audit: Pick<AuditLog, "write">;
  /** The process's fabrics, or null if it has none. */
  fabrics(): Fabrics | null;
  /** Why the grant is no longer valid, or null. */
  ending(grant: GrantValidity): string | null;
  /** Serves a snapshot read. It is absent in a child process, which has no metadata. @throws NodeError */
  readSnapshot?(client: ChunkClient, op: SnapshotReadOp, request: RequestOf<SnapshotReadOp>): Promise<Reply<SnapshotReadOp>>;
}

export class ChunkConnection implements FrameHandler {
  readonly reuseBodies = true;
  readonly isUnauthenticated = true;
  readonly #services: ChunkServices;
  readonly #client: ChunkClient | NodeError;
  readonly #who: AuditedPeer;
  readonly #fabric = new ConnectionFabric();
  #frames: FrameSession | null = null;
  #hasGreeted = false;
  /** The session that the client has named. The owner charges that session for the uploads whose receipts it does not get. */
  #session = new Uint8Array(0);
  #payer: Payer | null = null;
  #isClosed = false;

  /** `client` is an error if the certificate is refused. */
  constructor(services: ChunkServices, client: ChunkClient | NodeError, who: AuditedPeer) {
    this.#services = services;
    this.#client = client;
    this.#who = who;
  }

  attach(frames: FrameSession): void {
    this.#frames = frames;
  }

  get hasGreeted(): boolean {
    return this.#hasGreeted;
  }

  handle<O extends ClientOpName>(op: O, request: RequestOf<O>, body: Uint8Array): MaybePromise<Reply<O>> {
    const failed = (error: unknown): never => {
      if (isRefusal(error) || isAudited(op, request)) {
        const from = this.#frames?.connection.remoteAddress ?? "";
        this.#services.audit.write({ who: this.#who, from, ...describeRequest(op, request, error) });
      }
      throw error;
    };
    try {
      const reply = this.#handle(op, request, body) as MaybePromise<Reply<O>>;
      return reply instanceof Promise ? reply.catch(failed) : reply;
    } catch (error) {
      return failed(error);
    }
  }

  #handle(op: ClientOpName, request: RequestOf<ClientOpName>, body: Uint8Array): MaybePromise<Reply<ClientOpName>> {
    const client = this.#client;
    if (client instanceof NodeError) throw client;
    const ending = this.#ending;
    if (ending !== null) throw new ScopeError("not_authorized", ending, { reason: "grant_ended" });
    if (op === "hello") return this.#hello(client, request as RequestOf<"hello">);
    if (!this.#hasGreeted) throw new NodeError("session_lost", "the first request must be hello");
    const { server } = this.#services;
    switch (op) {
      case "ping":
      case "bye":
        return then(server.requireServed(client), () => DONE);
      case "chunkPut":
        return server.put(client, this.#session, (request as RequestOf<"chunkPut">).id, body).then((response) => ({ response }));
      case "chunkGet":
        return this.#get(client, request as RequestOf<"chunkGet">);
      case "discover":
        return then(server.requireServed(client), () => this.#discover());
      case "rdmaOpen":
        return this.#rdmaOpen(client, request as RequestOf<"rdmaOpen">);
      case "rdmaProbe":
        return this.#rdmaProbe(client, request as RequestOf<"rdmaProbe">);
      case "rdmaPut":
        return this.#rdmaPut(client, request as RequestOf<"rdmaPut">);
      case "rdmaGet":
        return this.#rdmaGet(client, request as RequestOf<"rdmaGet">);
      default:
        if (isSnapshotRead(op, request)) return this.#readSnapshot(client, op as SnapshotReadOp, request as RequestOf<SnapshotReadOp>);
        throw new ScopeError("not_authorized", "a chunk connection accepts only chunks and snapshots");
    }
  }

  async #hello(client: ChunkClient, { role, sessionId }: RequestOf<"hello">): Promise<Reply<"hello">> {
    const { server, admission, scheduler, traffic } = this.#services;
    if (role !== "chunks") throw new NodeError("bad_request", "this is the port of a chunk server; use the address of its node");
    const response = await server.hello(client);
    if (this.#isClosed) throw new NodeError("session_lost", "the connection is closed");
    if (this.#hasGreeted) throw new NodeError("bad_request", "hello was already sent on this connection");
    admission.greeted(client.tenant, this.#frames?.connection.remoteAddress ?? "");
    this.#hasGreeted = true;
    this.#session = sessionId.slice();
    this.#payer = traffic.payerFor({ tenant: client.tenant, session: this.#session, grantSerial: client.grant?.serial ?? null });
    this.#frames?.greeted(requestQueues(scheduler.tenantQueue(client.tenant), this, client.grant?.scope));
    return { response };
  }

  async #get(client: ChunkClient, { id, offset, length, isStream }: RequestOf<"chunkGet">): Promise<Reply<"chunkGet">> {
    const store = await this.#services.server.storeToRead(client, id);
    return chunkReply(await store.get(id, offset, length, undefined, isStream));
  }

  /** Lists only this process's fabrics. Clients learn of the cluster from the tenant's owner. */
  #discover(): Reply<"discover"> {
    return { response: { fabrics: [...(this.#services.fabrics()?.offers ?? [])], cluster: "", members: [], ttlMs: DISCOVER_TTL_MS } };
  }

  async #rdmaOpen(client: ChunkClient, request: RequestOf<"rdmaOpen">): Promise<Reply<"rdmaOpen">> {
    await this.#services.server.requireServed(client);
    return { response: await this.#fabric.open(this.#services.fabrics(), request, client.tenant) };
  }

  async #rdmaProbe(client: ChunkClient, body: RequestOf<"rdmaProbe">): Promise<Reply<"rdmaProbe">> {
    await this.#services.server.requireServed(client);
    await this.#fabric.peer.probe(body);
    return DONE;
  }

  async #rdmaPut(client: ChunkClient, { id, body }: RequestOf<"rdmaPut">): Promise<Reply<"rdmaPut">> {
    const { server } = this.#services;
    await server.requireServed(client);
    return { response: await this.#fabric.peer.fetch(body, (bytes, crc) => server.put(client, this.#session, id, bytes, crc)) };
  }

  async #rdmaGet(client: ChunkClient, request: RequestOf<"rdmaGet">): Promise<Reply<"rdmaGet">> {
    const store = await this.#services.server.storeToRead(client, request.id);
    return { response: await this.#fabric.peer.place(store, request) };
  }

  async #readSnapshot(client: ChunkClient, op: SnapshotReadOp, request: RequestOf<SnapshotReadOp>): Promise<Reply<SnapshotReadOp>> {
    await this.#services.server.requireServed(client);
    if (this.#services.readSnapshot === undefined) throw new NodeError("not_found", "a chunk server has no copy of a snapshot");
    return await this.#services.readSnapshot(client, op, request);
  }

  get #ending(): string | null {
    const grant = this.#client instanceof NodeError ? null : this.#client.grant;
    return grant === null ? null : this.#services.ending(grant);
  }

  /** Closes the connection if its grant has ended. */
  closeIfEnded(): void {
    const ending = this.#ending;
    if (ending !== null) this.#frames?.close(ending);
  }

  payerFor(): Payer | null {
    return this.#payer;
  }

  onResponded(_op: ClientOpName, _ms: number, error: string | null, receivedBytes: number, sentBytes: number): void {
    if (error !== null || receivedBytes + sentBytes === 0) return;
    nodeCounts.carriedChunks++;
    nodeCounts.carriedInBytes += receivedBytes;
    nodeCounts.carriedOutBytes += sentBytes;
  }

  onClose(): void {
    this.#isClosed = true;
    this.#fabric.close();
    if (this.#hasGreeted && !(this.#client instanceof NodeError)) this.#services.admission.tenantLeft(this.#client.tenant);
  }
}
