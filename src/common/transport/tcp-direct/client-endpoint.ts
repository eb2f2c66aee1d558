/** The client's end of tcp-direct (wire.ts). Each link connects to one node, and executes its commands on the registered memory. */
import { isIP } from "node:net";
import { TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { FabricDevice, FixedMemory, MemoryRegion, TargetEndpoint, TargetLink } from "#ffi/fabric-endpoint.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { adviseHugePages, asPointer } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { Epoll, socketError, startConnect } from "#ffi/libc/sockets.ts";
import { ByteStream } from "./byte-stream.ts";
import { ACKNOWLEDGEMENT_BYTES, COMMAND_BYTES, CommandKind, causeOf, decodeCommand, decodeListener, TOKEN_BYTES } from "./wire.ts";

/** The connect timeout allows for one lost SYN. */
const CONNECT_MS = 2_500;
/** The limit is far more responses than a node can have requested. A node that reads none must not grow the queue without limit. */
const UNSENT_MAX = 1_024;
const ACKNOWLEDGEMENT = new Uint8Array(ACKNOWLEDGEMENT_BYTES);

interface Loan {
  readonly bytes: Uint8Array;
  /** The number of incomplete sends from this loan. */
  sending: number;
}

/** The state that an endpoint shares with its links. */
class Sockets {
  readonly epoll = new Epoll();
  /** The links, by descriptor. */
  readonly links = new Map<number, TcpLink>();
  /** Links that have work which epoll will not report again. */
  readonly ready = new Set<TcpLink>();
  region: MemoryRegion | null = null;

  collectEvents(): void {
    for (const fd of this.epoll.ready()) this.links.get(fd)?.wake();
  }
}

export class TcpClientEndpoint implements TargetEndpoint {
  readonly device: FabricDevice;
  readonly isPassive = false;
  readonly writesOnlyInPoll = true;
  readonly #source: string | null;
  readonly #sockets = new Sockets();

  /** @param source the local address to connect from, or null */
  constructor(source: string | null) {
    this.device = { provider: TCP_DIRECT, fabric: "", domain: source ?? "any" };
    this.#source = source;
  }

  get waitFd(): number {
    return this.#sockets.epoll.fd;
  }

  register(memory: FixedMemory): MemoryRegion {
    // Otherwise a new mount's first transfers take a page fault for every 4 KiB.
    adviseHugePages(memory.address, memory.length);
    const [key = 0n] = crypto.getRandomValues(new BigUint64Array(1));
    this.#sockets.region = { key, base: 0n, memory, descriptor: null, close: () => this.#revokeAll() };
    return this.#sockets.region;
  }

  link(nodeIp: string | null): TargetLink {
    return new TcpLink(this.#sockets, this.#source, nodeIp);
  }

  /** A target has no completions. */
  poll(): number {
    this.#sockets.collectEvents();
    for (const link of this.#sockets.ready) if (!link.advance()) this.#sockets.ready.delete(link);
    return 0;
  }

  mayWait(): boolean {
    return this.#sockets.ready.size === 0;
  }

  #revokeAll(): void {
    for (const link of this.#sockets.links.values()) link.revoke();
  }

  close(): void {
    this.#revokeAll();
    this.#sockets.epoll.close();
  }
}

class TcpLink implements TargetLink {
  readonly name = crypto.getRandomValues(new Uint8Array(TOKEN_BYTES));
  readonly #sockets: Sockets;
  readonly #source: string | null;
  readonly #nodeIp: string | null;
  /** The loans, by offset in the registered memory. */
  readonly #loans = new Map<number, Loan>();
  /** The link's socket. It is null before accept(), and after revoke(). */
  #socket: { readonly stream: ByteStream; readonly command: MappedMemory } | null = null;
  /** The socket's first event ends its connect(2). */
  #hasEvent = false;

  constructor(sockets: Sockets, source: string | null, nodeIp: string | null) {
    this.#sockets = sockets;
    this.#source = source;
    this.#nodeIp = nodeIp;
  }

  lend(offset: number, bytes: Uint8Array): () => void {
    const loan = { bytes, sending: 0 };
    this.#loans.set(offset, loan);
    return () => {
      this.#loans.delete(offset);
      // The lender's buffer may hold plaintext next, and a half-sent response cannot be withdrawn otherwise.
      if (loan.sending > 0) this.revoke();
    };
  }

  async accept(name: Uint8Array): Promise<void> {
    const listener = decodeListener(name);
    const ip = listener.ip === "" ? this.#nodeIp : listener.ip;
    if (ip === null || isIP(ip) === 0) throw new Error("the storage node's address is unknown");
    try {
      await this.#connect(ip, listener.port);
    } catch (error) {
      throw new Error(`cannot connect to port ${listener.port} of ${ip}: ${causeOf(error)}`, { cause: error });
    }
  }

  async #connect(ip: string, port: number): Promise<void> {
    const stream = new ByteStream(startConnect(ip, port, this.#source), this.#sockets.epoll);
    const command = new MappedMemory(COMMAND_BYTES);
    this.#socket = { stream, command };
    this.#sockets.links.set(stream.fd, this);
    const deadlineMs = performance.now() + CONNECT_MS;
    for (this.#sockets.collectEvents(); !this.#hasEvent; this.#sockets.collectEvents()) {
      if (performance.now() > deadlineMs) throw new Error("timed out; check the firewall");
      await Bun.sleep(1);
      if (this.#socket === null) throw new Error("closed");
    }
    const errno = socketError(stream.fd);
    if (errno !== 0) throw new LibcError("connect", errno);
    stream.send(this.name, TOKEN_BYTES);
    this.#awaitCommand(stream, command);
    if (this.advance()) this.#sockets.ready.add(this);
  }

  #awaitCommand(stream: ByteStream, command: MappedMemory): void {
    stream.receive(command.address, COMMAND_BYTES, () => {
      this.#execute(stream, command.bytes);
      this.#awaitCommand(stream, command);
    });
  }

  /** @throws Error for an invalid command */
  #execute(stream: ByteStream, command: Buffer): void {
    const { kind, length, address, key } = decodeCommand(command);
    const { region } = this.#sockets;
    const isAllowed = region?.key === key && length > 0 && address + BigInt(length) <= region.memory.length;
    if (!isAllowed || stream.unsentCount > UNSENT_MAX) throw new Error("invalid command");
    const place = asPointer(region.memory.address + Number(address));
    const loan = this.#loans.get(Number(address));
    if (kind === CommandKind.WRITE) {
      stream.receive(place, length, () => stream.send(ACKNOWLEDGEMENT, ACKNOWLEDGEMENT_BYTES));
    } else if (kind !== CommandKind.READ) {
      throw new Error("unknown command");
    } else if (loan?.bytes.length === length) {
      loan.sending++;
      stream.send(loan.bytes, length, () => loan.sending--);
    } else {
      stream.send(place, length);
    }
  }

  /** Called when epoll has reported the link's socket. */
  wake(): void {
    this.#hasEvent = true;
    this.#socket?.stream.wake();
    this.#sockets.ready.add(this);
  }

  /** Returns whether it has more work. After a fault it disconnects, and the node reports the failed transfers over TLS. */
  advance(): boolean {
    try {
      // The thread may encrypt another chunk before its next turn, and the node's disk would wait meanwhile.
      this.#socket?.stream.advance(SEALED_CHUNK_MAX_BYTES);
    } catch {
      this.revoke();
    }
    return this.#socket?.stream.canAdvance === true;
  }

  revoke(): void {
    if (this.#socket === null) return;
    const { stream, command } = this.#socket;
    this.#socket = null;
    this.#sockets.links.delete(stream.fd);
    this.#sockets.ready.delete(this);
    stream.close();
    command.close();
  }
}
