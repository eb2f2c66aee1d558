/** A thread's connection to one chunk server, or to the tenant's owner. It opens at its first use, and closes when it is idle. */

import { messageOf } from "#common/message-of.ts";
import { TransportError } from "#common/protocol/errors.ts";
import type { BodyMac } from "#common/protocol/fabric/body-mac.ts";
import { NodeClient, type NodeClientOptions } from "#common/transport/rpc-client/node-client.ts";
import type { CheckedSink } from "./chunk-node.ts";
import { RdmaPath } from "./rdma-path.ts";
import type { RdmaSettings, ThreadFabric } from "./thread-fabric.ts";
import type { TransferCounts } from "./transfer-counts.ts";
import type { TransferLog } from "./transfer-log.ts";

/** How a thread reaches the storage nodes: plain data, for structured clone. */
export type NodeSettings = Pick<
  NodeClientOptions,
  "addrs" | "tls" | "sessionId" | "clientVersion" | "requestTimeoutMs" | "connectTimeoutMs" | "knownStore" | "awaitsRenewal"
> & {
  /** The fabrics for chunk bodies. null: they go with their requests over TLS. */
  readonly rdma: RdmaSettings | null;
  /** An idle time with which tests replace OWNER_IDLE_MS and SERVER_IDLE_MS. */
  readonly idleMs?: number;
};

/** What all connections of a thread share. */
export interface ThreadContext {
  /** The thread's settings. Each new connection uses the current ones. */
  readonly settings: NodeSettings;
  readonly counts: TransferCounts;
  readonly fabric: ThreadFabric | null;
  /** Logs a failed first connection to the owner. */
  readonly log: TransferLog;
  /** See TransferWaits.noteProgress. */
  readonly onProgress: (waitedMs: number) => void;
}

/** A chunk waits this long for the connection to its server. It covers one lost SYN, which Linux repeats after a second. */
const SERVER_CONNECT_MS = 2_000;
/** The owner has a connection from every mount of the tenant, and limits their number. */
const OWNER_IDLE_MS = 30_000;
/** Among thousands of servers, even a busy mount seldom needs a given one. */
const SERVER_IDLE_MS = 120_000;
/** An idle connection is found within this fraction of its time. */
const IDLE_CHECKS = 4;

const CLOSED = new TransportError("closed", "the transfer pool was closed");

interface Link {
  readonly client: NodeClient;
  readonly rdma: RdmaPath | null;
  readonly idleTimer: ReturnType<typeof setInterval>;
  readonly ended: AbortController;
  inFlight: number;
  /** Checks of the idle timer since the last transfer. */
  idleChecks: number;
  /** The error with which the link's transfers fail, or null if it has not ended. */
  endedBy: TransportError | null;
}

/**
 * The connection to the owner follows a failover and reconnects, and its transfers wait meanwhile, up to their deadlines. That to a chunk
 * server fails its transfers at once as "unreachable", since another server can take them (chunk-router.ts).
 */
export class ServerConnection {
  /** The chunk server's address, or null for the tenant's owner. */
  readonly #address: string | null;
  readonly #thread: ThreadContext;
  #link: Link | null = null;
  #isClosed = false;
  readonly #closing = new Set<Promise<void>>();

  constructor(address: string | null, thread: ThreadContext) {
    this.#address = address;
    this.#thread = thread;
    if (this.#staysOpen) this.#open();
  }

  /** One path of a mount that has found a fabric, so that its status and log tell whether the fabric works while it is idle. */
  get #staysOpen(): boolean {
    const { rdma } = this.#thread.settings;
    return this.#address === null && rdma?.worker === 0 && rdma.probed !== null;
  }

  /** See ChunkNode. */
  beginMac(bytes: number): BodyMac | null {
    return this.#link?.rdma?.beginMac(bytes) ?? null;
  }

  /** See ChunkNode. */
  put(id: Uint8Array, sealed: Uint8Array, timeoutMs: number, mac: BodyMac | null): Promise<Uint8Array | null> {
    const startMs = performance.now();
    return this.#use(async ({ client, rdma }) => {
      let response = rdma === null ? null : await rdma.put(id, sealed, fabricMs(timeoutMs), mac);
      if (response === null) {
        ({ response } = await client.call("chunkPut", { id }, { body: [sealed], timeoutMs: tlsMs(timeoutMs, startMs) }));
        this.#countTls(sealed.length);
      }
      // A copy, because a view would take its whole frame to the main thread.
      return this.#address === null ? null : Uint8Array.from(response.receipt ?? []);
    });
  }

  /** See ChunkNode. */
  get(id: Uint8Array, offset: number, into: CheckedSink, timeoutMs: number, isStream: boolean): Promise<number> {
    const startMs = performance.now();
    return this.#use(async ({ client, rdma }) => {
      const totalBytes = rdma === null ? null : await rdma.get(id, offset, into, fabricMs(timeoutMs), isStream);
      if (totalBytes !== null) return totalBytes;
      const request = { id, offset, length: into.length, isStream };
      const { response } = await client.call("chunkGet", request, { bodyInto: into, timeoutMs: tlsMs(timeoutMs, startMs) });
      this.#countTls(into.length);
      return response.totalBytes;
    });
  }

  #countTls(bytes: number): void {
    if (this.#address === null) this.#thread.counts.byTls(bytes);
    else this.#thread.counts.byOtherNode(bytes);
  }

  async #use<T>(transfer: (link: Link) => Promise<T>): Promise<T> {
    if (this.#isClosed) throw CLOSED;
    const link = this.#link ?? this.#open();
    link.inFlight++;
    try {
      return await transfer(link);
    } catch (error) {
      throw error instanceof TransportError && error.kind === "closed" ? (link.endedBy ?? error) : error;
    } finally {
      link.inFlight--;
      link.idleChecks = 0;
    }
  }

  #open(): Link {
    const { settings, fabric, log, onProgress } = this.#thread;
    const address = this.#address;
    const isOwner = address === null;
    const client = new NodeClient({
      ...clientOptions(settings, address),
      isAlive: address === null ? undefined : () => probeServer(settings, address, link.ended.signal),
      onTransferProgress: onProgress,
      onState: (state, { reason = "" }) => {
        if (state === "connected") {
          link.rdma?.connected();
          if (this.#staysOpen) void link.rdma?.open();
        } else if (isOwner) link.rdma?.disconnected();
        else this.#end(link, new TransportError("unreachable", `the connection was lost: ${reason}`));
      },
    });
    const rdma = fabric === null ? null : new RdmaPath(client, fabric, this.#address);
    const idleMs = settings.idleMs ?? (isOwner ? OWNER_IDLE_MS : SERVER_IDLE_MS);
    const idleTimer = setInterval(() => this.#closeIfIdle(link), idleMs / IDLE_CHECKS);
    const link: Link = { client, rdma, idleTimer, ended: new AbortController(), inFlight: 0, idleChecks: 0, endedBy: null };
    this.#link = link;
    client.connect().catch((error: unknown) => {
      if (link.endedBy !== null) return;
      if (isOwner) {
        // New credentials cancel the attempt.
        if (!(error instanceof TransportError && error.kind === "aborted")) log(messageOf(error));
        client.connectLater();
      } else this.#end(link, new TransportError("unreachable", messageOf(error)));
    });
    return link;
  }

  #closeIfIdle(link: Link): void {
    if (link.inFlight > 0 || this.#staysOpen || ++link.idleChecks <= IDLE_CHECKS) return;
    this.#end(link, new TransportError("closed", "the connection was idle"));
  }

  #end(link: Link, reason: TransportError): void {
    if (link.endedBy !== null) return;
    link.endedBy = reason;
    link.ended.abort();
    this.#link = null;
    clearInterval(link.idleTimer);
    // close() fails the transfers in flight before its first await.
    const closing = link.client
      .close()
      .then(() => link.rdma?.close())
      .finally(() => this.#closing.delete(closing));
    this.#closing.add(closing);
  }

  /** Applies a verdict of TransferWaits. */
  setMoving(isMoving: boolean): void {
    if (this.#link !== null) this.#link.client.progress.movedAtMs = isMoving ? performance.now() : Number.NEGATIVE_INFINITY;
  }

  /** Closes the connection. Its transfers fail as "aborted", which blames no server. */
  drop(why: string): void {
    if (this.#link !== null) this.#end(this.#link, new TransportError("aborted", why));
  }

  /** The thread's settings have other credentials. The fabric's path belongs to the connection, and is opened again with it. */
  renewed(): void {
    if (this.#address === null) this.#link?.client.useIdentity(this.#thread.settings.tls);
    else this.drop("the credentials were renewed");
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    if (this.#link !== null) this.#end(this.#link, CLOSED);
    await Promise.all(this.#closing);
  }
}

/** Leaves half the time for the fallback to TLS. */
function fabricMs(timeoutMs: number): number {
  return timeoutMs / 2;
}

/** The time that is left for TLS. The fabric has exceeded its half only if the transfer was making progress. */
function tlsMs(timeoutMs: number, startMs: number): number {
  return timeoutMs - Math.min(performance.now() - startMs, fabricMs(timeoutMs));
}

function clientOptions({ rdma: _, idleMs: __, ...settings }: NodeSettings, address: string | null): NodeClientOptions {
  return address === null
    ? { ...settings, role: "data" }
    : { ...settings, role: "chunks", addrs: [address], connectTimeoutMs: Math.min(settings.connectTimeoutMs, SERVER_CONNECT_MS) };
}

/** Whether a chunk server accepts a connection now. */
export async function probeServer(settings: NodeSettings, address: string, signal: AbortSignal): Promise<boolean> {
  const client = new NodeClient(clientOptions(settings, address));
  const close = (): void => void client.close();
  signal.addEventListener("abort", close);
  try {
    await client.connect();
    return true;
  } catch {
    return false;
  } finally {
    signal.removeEventListener("abort", close);
    close();
  }
}
