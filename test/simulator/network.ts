/** An in-memory Transport that behaves as TCP does: bytes arrive in order, wait out a partition, and are lost only with their connection. */
import { X509Certificate } from "node:crypto";
import { TransportError } from "#common/protocol/errors.ts";
import { peerOf } from "#common/transport/tls/tcp-tls-identity.ts";
import type {
  Connection,
  ConnectOptions,
  Listener,
  ListenOptions,
  Peer,
  Receiver,
  TlsIdentity,
  Transport,
} from "#common/transport/transport.ts";
import { stream } from "./runtime/random.ts";
import { type SimProcess, scheduler } from "./runtime/scheduler.ts";

const LATENCY_MS = 0.05;
/** After a partition, a connection resumes with its next retransmission, so a new connection can overtake it. */
const RETRANSMIT_MAX_MS = 1_000;

const peers = new Map<string, Peer>();

function peerFor({ cert }: TlsIdentity): Peer {
  const peer = peers.get(cert) ?? peerOf(new X509Certificate(cert));
  peers.set(cert, peer);
  return peer;
}

/** One direction of a connection. */
export class Pipe {
  readonly #network: Network;
  readonly #from: string;
  readonly #to: SimProcess;
  readonly #queue: { readonly dueMs: number; readonly deliver: () => void }[] = [];
  #isScheduled = false;
  isPaused = false;

  constructor(network: Network, from: string, to: SimProcess) {
    this.#network = network;
    this.#from = from;
    this.#to = to;
  }

  send(deliver: () => void): void {
    this.#queue.push({ dueMs: scheduler.nowMs + this.#network.latencyMs(this.#from, this.#to.host), deliver });
    this.schedule();
  }

  discard(): void {
    this.#queue.length = 0;
  }

  schedule(): void {
    if (this.#isScheduled || this.#queue.length === 0) return;
    this.#isScheduled = true;
    this.#to.post(Math.max(0, this.#queue[0].dueMs - scheduler.nowMs), this.#arrive);
  }

  readonly #arrive = (): void => {
    const blockedMs = this.#network.blockedMs(this.#from, this.#to.host);
    if (blockedMs > 0) {
      this.#to.post(blockedMs + stream("network").scale(1, RETRANSMIT_MAX_MS), this.#arrive);
      return;
    }
    this.#isScheduled = false;
    if (this.isPaused) return;
    const next = this.#queue.shift();
    this.schedule();
    next?.deliver();
  };
}

/** Watches one connection at the node's end. */
export interface Tap {
  arrived(bytes: Uint8Array): void;
  sent(bytes: Uint8Array): void;
}

class Socket implements Connection {
  readonly peer: Peer;
  readonly remoteAddress: string;
  readonly localAddress: string;
  closed = false;
  acceptedBytes = 0;
  other: Socket = this;
  tap: Tap | null = null;
  readonly process: SimProcess;
  readonly incoming: Pipe;
  readonly #forget: () => void;
  #receiver: Receiver | null = null;

  constructor(network: Network, process: SimProcess, remoteHost: string, peer: Peer) {
    this.process = process;
    this.peer = peer;
    this.localAddress = process.host;
    this.remoteAddress = `${remoteHost}:1`;
    this.incoming = new Pipe(network, remoteHost, process);
    network.sockets.add(this);
    const unregister = process.atExit(() => this.#shut());
    this.#forget = () => {
      unregister();
      network.sockets.delete(this);
    };
  }

  get writtenBytes(): number {
    return this.acceptedBytes;
  }

  deliverTo(receiver: Receiver): void {
    this.#receiver = receiver;
  }

  send(parts: readonly Uint8Array[], onTaken?: () => void): undefined {
    if (!this.closed) {
      const bytes = Buffer.concat(parts);
      const { other } = this;
      this.acceptedBytes += bytes.length;
      this.tap?.sent(bytes);
      // In two segments at times, so that a reset can cut a frame.
      const split = stream("network").chance(0.1) ? stream("network").integer(0, bytes.length) : 0;
      for (const segment of [bytes.subarray(0, split), bytes.subarray(split)]) {
        if (segment.length > 0) other.incoming.send(() => other.#receive(segment));
      }
    }
    if (onTaken !== undefined) queueMicrotask(onTaken);
  }

  #receive(bytes: Uint8Array): void {
    if (this.closed) return;
    this.tap?.arrived(bytes);
    this.#receiver?.onData(bytes);
  }

  pause(): void {
    this.incoming.isPaused = true;
  }

  resume(): void {
    this.incoming.isPaused = false;
    this.incoming.schedule();
  }

  close(reason: string): void {
    if (this.#shut()) this.process.post(0, () => this.#receiver?.onClose(reason));
  }

  destroy(reason: string): void {
    if (this.#shut()) this.#receiver?.onClose(reason);
  }

  /** Drops the bytes on their way here, and ends the connection. */
  reset(): void {
    this.incoming.discard();
    this.process.post(0, () => this.destroy("connection reset"));
  }

  #shut(): boolean {
    if (this.closed) return false;
    this.closed = true;
    this.#forget();
    this.other.incoming.send(() => this.other.destroy("closed by the peer"));
    return true;
  }
}

interface Listening {
  readonly process: SimProcess;
  readonly options: ListenOptions;
  readonly onConnection: (connection: Connection) => void;
}

/** "*" stands for every host. */
type Route = readonly [from: string, to: string];

/** A name for one process of a host, so that a route can concern it alone. The host's routes also apply to it. */
export function partOf(host: string, index: number): string {
  return `${host}+${index}`;
}

function covers(end: string, host: string): boolean {
  return end === "*" || end === host || host.startsWith(`${end}+`);
}

export class Network implements Transport {
  readonly name = "simulated";
  readonly sockets = new Set<Socket>();
  /** Added to the latency of all traffic from and to a host. */
  readonly distanceMs = new Map<string, number>();
  /** The time for which a host's handshake must still wait for a busy node. */
  admissionDelayMs: (host: string) => number = () => 0;
  readonly #listeners = new Map<string, Listening>();
  #blocks: { readonly route: Route; readonly untilMs: number }[] = [];
  readonly #tap: (clientHost: string) => Tap;

  constructor(tap: (clientHost: string) => Tap) {
    this.#tap = tap;
  }

  latencyMs(from: string, to: string): number {
    const ms = LATENCY_MS + (this.distanceMs.get(from) ?? 0) + (this.distanceMs.get(to) ?? 0);
    return ms * (1 + stream("network").fraction() / 2);
  }

  /** Nothing passes from one host to the other for this long. */
  block(route: Route, ms: number): void {
    this.#blocks = [...this.#blocks.filter(({ untilMs }) => untilMs > scheduler.nowMs), { route, untilMs: scheduler.nowMs + ms }];
  }

  /** Both directions, from and to every other host. */
  isolate(host: string, ms: number): void {
    this.block([host, "*"], ms);
    this.block(["*", host], ms);
  }

  /** How much longer the route is blocked. */
  blockedMs(from: string, to: string): number {
    let ms = 0;
    for (const { route, untilMs } of this.#blocks) {
      if (covers(route[0], from) && covers(route[1], to)) ms = Math.max(ms, untilMs - scheduler.nowMs);
    }
    return ms;
  }

  /** Resets the host's connections at its end. The other ends learn of it when the network lets them. */
  reset(host: string): void {
    for (const socket of this.sockets) if (socket.process.host === host) socket.reset();
  }

  async listen(options: ListenOptions, onConnection: (connection: Connection) => void): Promise<Listener> {
    const { host, port } = options;
    const process = scheduler.current;
    const address = `${host}:${port}`;
    if (this.#listeners.has(address)) throw Object.assign(new Error(`${address} is in use`), { code: "EADDRINUSE" });
    const listening = { process, options, onConnection };
    this.#listeners.set(address, listening);
    const close = (): void => {
      if (this.#listeners.get(address) === listening) this.#listeners.delete(address);
    };
    process.atExit(close);
    return { host, port, close };
  }

  connect({ host, port, tls, timeoutMs, signal }: ConnectOptions): Promise<Connection> {
    const client = scheduler.current;
    const address = `${host}:${port}`;
    const { promise, resolve, reject } = Promise.withResolvers<Connection>();
    let socket: Socket | null = null;
    let isSettled = false;
    const settle = (error: TransportError | null): void => {
      if (isSettled) return;
      isSettled = true;
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
      if (error === null) resolve(socket as Socket);
      else {
        reject(error);
        socket?.destroy(error.message);
      }
    };
    const abort = (): void => settle(new TransportError("aborted", `connecting to ${address} was given up`));
    const refuse = (): void => settle(new TransportError("unreachable", `${address}: connection refused`));
    const timer = setTimeout(() => settle(new TransportError("timeout", `${address}: no connection within ${timeoutMs} ms`)), timeoutMs);
    signal?.addEventListener("abort", abort);
    const handshake = (): void => {
      if (isSettled) return;
      const listening = this.#listeners.get(address);
      const target = listening?.process.host ?? host;
      const blockedMs = Math.max(this.blockedMs(client.host, target), this.blockedMs(target, client.host));
      if (blockedMs > 0) {
        client.post(blockedMs + LATENCY_MS, handshake);
        return;
      }
      if (listening === undefined) {
        refuse();
        return;
      }
      const queuedMs = this.admissionDelayMs(client.host);
      if (queuedMs > 0) {
        client.post(queuedMs + this.latencyMs(client.host, target), handshake);
        return;
      }
      const near = new Socket(this, client, target, peerFor(listening.options.tls));
      const far = new Socket(this, listening.process, client.host, peerFor(tls));
      [near.other, far.other, socket] = [far, near, near];
      near.deliverTo({ onData: () => {}, onClose: refuse });
      far.tap = this.#tap(client.host);
      far.incoming.send(() => {
        if (far.closed) return;
        near.incoming.send(() => settle(null));
        listening.onConnection(far);
      });
    };
    client.post(this.latencyMs(client.host, host), handshake);
    return promise;
  }
}
