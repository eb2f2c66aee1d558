/** The node's end of tcp-direct (wire.ts). It matches each connection with a peer by its token, and sends the peers' commands. */
import type { Pointer } from "bun:ffi";
import { TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import {
  checkRange,
  type FabricDevice,
  type FileRange,
  type FixedMemory,
  type InitiatorEndpoint,
  type InsertedPeer,
  type MemoryRegion,
  type OnCompletion,
} from "#ffi/fabric-endpoint.ts";
import { adviseHugePages, asPointer, close } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { accept, Epoll, listenAt } from "#ffi/libc/sockets.ts";
import type { ByteStream, Source } from "./byte-stream.ts";
import { Greetings } from "./greetings.ts";
import {
  ACKNOWLEDGEMENT_BYTES,
  COMMAND_BYTES,
  type Command,
  CommandKind,
  causeOf,
  encodeCommand,
  encodeListener,
  TOKEN_BYTES,
} from "./wire.ts";

/** A peer that completes no transfer for this long is disconnected, which frees the node's buffers for other clients. */
const TRANSFER_MS = 4_000;
/** Connections accepted in one poll, so that a flood of them cannot stall the transfers. */
const ACCEPTS_MAX = 16;

interface Transfer {
  readonly operation: number;
  readonly command: Command;
  /** A READ's target, or a WRITE's source. */
  readonly place: Source;
}

interface Peer {
  readonly token: string;
  /** The peer's stream, or null if it has not connected yet or has failed. */
  stream: ByteStream | null;
  failure: Error | null;
  /** The peer's transfers, oldest first. */
  readonly transfers: Transfer[];
  /** When the oldest transfer got its turn. */
  turnMs: number;
}

export class TcpNodeEndpoint implements InitiatorEndpoint {
  readonly device: FabricDevice;
  readonly #listener: number;
  readonly #name: Uint8Array;
  readonly #epoll: Epoll;
  readonly #greetings: Greetings;
  readonly #acknowledgement: MappedMemory;
  readonly #peers = new Map<bigint, Peer>();
  /** Peers that have not connected yet, by token. */
  readonly #expected = new Map<string, Peer>();
  readonly #streams = new Map<number, ByteStream>();
  /** Peers with transfers. */
  readonly #busy = new Set<Peer>();
  readonly #completed: { operation: number; error: Error | null }[] = [];
  #lastPeer = 0n;
  #mayAccept = false;

  /** Port 0 selects a free one. @throws Error */
  constructor(ip: string, port: number) {
    const listener = listenOrExplain(ip, port);
    this.#listener = listener.fd;
    this.#name = encodeListener({ ip: /^[0.:]+$/.test(ip) ? "" : ip, port: listener.port });
    this.device = { provider: TCP_DIRECT, fabric: "", domain: `${ip.includes(":") ? `[${ip}]` : ip}:${listener.port}` };
    this.#epoll = new Epoll();
    this.#epoll.add(listener.fd);
    this.#greetings = new Greetings((token, stream) => this.#greeted(token, stream));
    this.#acknowledgement = new MappedMemory(ACKNOWLEDGEMENT_BYTES);
  }

  get waitFd(): number {
    return this.#epoll.fd;
  }

  register(memory: FixedMemory): MemoryRegion {
    // Saves page faults on first use, and lets the disk write a chunk in few segments.
    adviseHugePages(memory.address, memory.length);
    return { key: 0n, base: 0n, memory, descriptor: null, close: () => undefined };
  }

  insert(name: Uint8Array): InsertedPeer {
    const token = name.toHex();
    if (name.length !== TOKEN_BYTES || this.#expected.has(token)) throw new Error(`expected a new token of ${TOKEN_BYTES} bytes`);
    const peer: Peer = { token, stream: null, failure: null, transfers: [], turnMs: 0 };
    this.#peers.set(++this.#lastPeer, peer);
    this.#expected.set(token, peer);
    return { peer: this.#lastPeer, name: this.#name };
  }

  remove(id: bigint): void {
    const peer = this.#peers.get(id);
    this.#peers.delete(id);
    if (peer !== undefined) this.#fail(peer, "the client has disconnected");
  }

  write(operation: number, from: MemoryRegion, offset: number, length: number, peer: bigint, address: bigint, key: bigint): boolean {
    checkRange(from, offset, length);
    return this.#start(operation, peer, { kind: CommandKind.WRITE, length, address, key }, asPointer(from.memory.address + offset));
  }

  writeFile(operation: number, from: FileRange, length: number, peer: bigint, address: bigint, key: bigint): boolean {
    return this.#start(operation, peer, { kind: CommandKind.WRITE, length, address, key }, from);
  }

  read(operation: number, into: MemoryRegion, offset: number, length: number, peer: bigint, address: bigint, key: bigint): boolean {
    checkRange(into, offset, length);
    return this.#start(operation, peer, { kind: CommandKind.READ, length, address, key }, asPointer(into.memory.address + offset));
  }

  #start(operation: number, id: bigint, command: Command, place: Source): true {
    const peer = this.#peers.get(id);
    if (peer === undefined) throw new Error("unknown peer");
    if (peer.failure !== null) throw peer.failure;
    const transfer = { operation, command, place };
    if (peer.transfers.length === 0) peer.turnMs = performance.now();
    peer.transfers.push(transfer);
    this.#busy.add(peer);
    if (peer.stream !== null) this.#send(peer, peer.stream, transfer);
    return true;
  }

  /** The response is awaited only once all is sent: an early one must not free a buffer that the socket still reads. */
  #send(peer: Peer, stream: ByteStream, { operation, command, place }: Transfer): void {
    const complete = (): void => {
      peer.transfers.shift();
      peer.turnMs = performance.now();
      if (peer.transfers.length === 0) this.#busy.delete(peer);
      this.#completed.push({ operation, error: null });
    };
    if (command.kind === CommandKind.READ) {
      stream.send(encodeCommand(command), COMMAND_BYTES, () => stream.receive(place as Pointer, command.length, complete));
    } else {
      stream.send(encodeCommand(command), COMMAND_BYTES);
      stream.send(place, command.length, () => stream.receive(this.#acknowledgement.address, ACKNOWLEDGEMENT_BYTES, complete));
    }
  }

  /** Returns whether the token was expected. */
  #greeted(token: string, stream: ByteStream): boolean {
    const peer = this.#expected.get(token);
    if (peer === undefined) return false;
    this.#expected.delete(token);
    this.#streams.set(stream.fd, stream);
    peer.stream = stream;
    for (const transfer of peer.transfers) this.#send(peer, stream, transfer);
    return true;
  }

  #fail(peer: Peer, reason: string): void {
    if (this.#expected.get(peer.token) === peer) this.#expected.delete(peer.token);
    if (peer.stream !== null) this.#streams.delete(peer.stream.fd);
    peer.stream?.close();
    peer.stream = null;
    peer.failure ??= new Error(reason);
    for (const { operation } of peer.transfers.splice(0)) this.#completed.push({ operation, error: peer.failure });
    this.#busy.delete(peer);
  }

  poll(onCompletion: OnCompletion): number {
    for (const fd of this.#epoll.ready()) {
      if (fd === this.#listener) this.#mayAccept = true;
      else (this.#streams.get(fd) ?? this.#greetings.streamOf(fd))?.wake();
    }
    if (this.#mayAccept) this.#accept();
    this.#greetings.advance();
    for (const peer of this.#busy) this.#advance(peer);
    const completed = this.#completed.splice(0);
    for (const { operation, error } of completed) onCompletion(operation, error);
    return completed.length;
  }

  #accept(): void {
    for (let i = 0; i < ACCEPTS_MAX && this.#mayAccept; i++) {
      const fd = accept(this.#listener);
      if (fd >= 0) this.#greetings.add(fd, this.#epoll);
      else this.#mayAccept = false;
    }
  }

  #advance(peer: Peer): void {
    try {
      peer.stream?.advance();
    } catch (error) {
      this.#fail(peer, `the connection was lost: ${causeOf(error)}`);
    }
    if (peer.transfers.length > 0 && performance.now() - peer.turnMs > TRANSFER_MS)
      this.#fail(peer, `a transfer timed out after ${TRANSFER_MS / 1000} s`);
  }

  mayWait(): boolean {
    return !this.#mayAccept && this.#completed.length === 0 && this.#busy.values().every(({ stream }) => stream?.canAdvance !== true);
  }

  close(): void {
    for (const id of this.#peers.keys()) this.remove(id);
    this.#greetings.close();
    close(this.#listener);
    this.#epoll.close();
    this.#acknowledgement.close();
  }
}

function listenOrExplain(ip: string, port: number): ReturnType<typeof listenAt> {
  try {
    return listenAt(ip, port);
  } catch (error) {
    throw new Error(`cannot listen on port ${port} of ${ip}: ${causeOf(error)}`, { cause: error });
  }
}
