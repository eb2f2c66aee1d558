/** The client's end of tcp-direct (wire.ts). It connects to the node, and executes its commands on the registered memory. */
import { isIP } from "node:net";
import type { FabricDevice, FixedMemory, MemoryRegion, TargetEndpoint } from "../../../ffi/fabric-endpoint.ts";
import { LibcError } from "../../../ffi/libc/errors.ts";
import { adviseHugePages, asPointer } from "../../../ffi/libc/libc.ts";
import { MappedMemory } from "../../../ffi/libc/memory.ts";
import { Epoll, socketError, startConnect } from "../../../ffi/libc/sockets.ts";
import { TCP_DIRECT } from "../../protocol/fabric/providers.ts";
import { SEALED_CHUNK_MAX_BYTES } from "../../protocol/limits.ts";
import { ByteStream } from "./byte-stream.ts";
import { ACKNOWLEDGEMENT_BYTES, COMMAND_BYTES, CommandKind, causeOf, decodeCommand, decodeListener, TOKEN_BYTES } from "./wire.ts";

/** Allows for one lost SYN. */
const CONNECT_MS = 2_500;
/** Far more responses than a node can have requested. A node that reads none must not grow the queue without limit. */
const UNSENT_MAX = 1_024;
const ACKNOWLEDGEMENT = new Uint8Array(ACKNOWLEDGEMENT_BYTES);

interface Loan {
  readonly bytes: Uint8Array;
  /** Its sends that are not complete. */
  sending: number;
}

export class TcpClientEndpoint implements TargetEndpoint {
  readonly device: FabricDevice;
  readonly name = crypto.getRandomValues(new Uint8Array(TOKEN_BYTES));
  readonly isPassive = false;
  readonly writesOnlyInPoll = true;
  readonly #source: string | null;
  readonly #nodeIp: string | null;
  readonly #epoll = new Epoll();
  readonly #command = new MappedMemory(COMMAND_BYTES);
  /** By offset in the registered memory. */
  readonly #loans = new Map<number, Loan>();
  #region: MemoryRegion | null = null;
  #stream: ByteStream | null = null;
  #isConnected = false;

  /** @param source the local address to connect from, or null @param nodeIp the node's end of the TLS connection */
  constructor(source: string | null, nodeIp: string | null) {
    this.device = { provider: TCP_DIRECT, fabric: "", domain: source ?? "any" };
    this.#source = source;
    this.#nodeIp = nodeIp;
  }

  get waitFd(): number {
    return this.#epoll.fd;
  }

  register(memory: FixedMemory): MemoryRegion {
    // Otherwise a fresh mount's first transfers take a page fault for every 4 KiB.
    adviseHugePages(memory.address, memory.length);
    const [key = 0n] = crypto.getRandomValues(new BigUint64Array(1));
    this.#region = { key, base: 0n, memory, descriptor: null, close: () => this.#disconnect() };
    return this.#region;
  }

  lend(offset: number, bytes: Uint8Array): () => void {
    const loan = { bytes, sending: 0 };
    this.#loans.set(offset, loan);
    return () => {
      this.#loans.delete(offset);
      // The lender's buffer may hold plaintext next, and a half-sent response cannot be withdrawn otherwise.
      if (loan.sending > 0) this.#disconnect();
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
    const stream = new ByteStream(startConnect(ip, port, this.#source), this.#epoll);
    this.#stream = stream;
    const deadlineMs = performance.now() + CONNECT_MS;
    while (this.#epoll.ready().length === 0) {
      if (performance.now() > deadlineMs) throw new Error("timed out; check the firewall");
      await Bun.sleep(1);
      if (this.#stream !== stream) throw new Error("closed");
    }
    const errno = socketError(stream.fd);
    if (errno !== 0) throw new LibcError("connect", errno);
    stream.send(this.name, TOKEN_BYTES);
    this.#awaitCommand(stream);
    this.#isConnected = true;
    this.poll();
  }

  #awaitCommand(stream: ByteStream): void {
    stream.receive(this.#command.address, COMMAND_BYTES, () => this.#execute(stream));
  }

  /** @throws Error for an invalid command */
  #execute(stream: ByteStream): void {
    const { kind, length, address, key } = decodeCommand(this.#command.bytes);
    const region = this.#region;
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
    this.#awaitCommand(stream);
  }

  /** A target has no completions. After a fault it disconnects, and the node reports the failed transfers over TLS. */
  poll(): number {
    const stream = this.#stream;
    if (stream === null || !this.#isConnected) return 0;
    if (!stream.canAdvance && this.#epoll.ready().length === 0) return 0;
    stream.wake();
    try {
      // The thread may encrypt another chunk before its next turn, and the node's disk would wait meanwhile.
      stream.advance(SEALED_CHUNK_MAX_BYTES);
    } catch {
      this.#disconnect();
    }
    return 0;
  }

  mayWait(): boolean {
    return this.#stream?.canAdvance !== true;
  }

  #disconnect(): void {
    this.#stream?.close();
    this.#stream = null;
  }

  close(): void {
    this.#disconnect();
    this.#epoll.close();
    this.#command.close();
  }
}
