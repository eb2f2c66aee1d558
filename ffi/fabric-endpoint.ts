/**
 * The common interface of libfabric (libfabric/rdm-endpoint.ts) and ibverbs (ibverbs/rc-endpoint.ts) endpoints, which carry chunk bodies.
 * The target registers memory, creates a link for each initiator, and sends the link's name and the key out of band. The initiator inserts
 * that name and returns its own, which the link accepts. The initiator then starts RMA reads and writes, and polls for their completions.
 */
import type { Pointer } from "bun:ffi";
import type { MappedMemory } from "./libc/memory.ts";

export interface FabricDevice {
  readonly provider: string;
  readonly fabric: string;
  readonly domain: string;
}

/** Memory that stays at a fixed address while it is registered: a MappedMemory of any thread. */
export type FixedMemory = Pick<MappedMemory, "address" | "length">;

export interface MemoryRegion {
  /** The remote key. */
  readonly key: bigint;
  /** The remote address of the region's first byte: a virtual address, or 0 if the provider uses offsets. */
  readonly base: bigint;
  readonly memory: FixedMemory;
  /** The local descriptor, or null if the provider needs none. */
  readonly descriptor: Pointer | number | null;
  close(): void;
}

/** Called for each completed operation, with the number that it was started with. */
export type OnCompletion = (operation: number, error: Error | null) => void;

export interface InsertedPeer {
  /** The peer's handle. */
  readonly peer: bigint;
  /** The name to pass to the peer's accept(). Empty if none is needed. */
  readonly name: Uint8Array;
}

/** One initiator's access to a target's memory. */
export interface TargetLink {
  /** The name to pass to the initiator's insert(). */
  readonly name: Uint8Array;
  /** Admits the initiator whose insert() returned this name. @throws Error */
  accept(name: Uint8Array): void | Promise<void>;
  /**
   * Serves a read of `bytes.length` at `offset` of the registered memory from `bytes`, which saves copying them there. They are not used
   * after the returned function is called.
   */
  lend?(offset: number, bytes: Uint8Array): () => void;
  /** Ends the initiator's access, also of operations in flight. Absent: only closing the endpoint does. @throws Error */
  revoke?(): void;
}

export interface FabricEndpoint {
  readonly device: FabricDevice;
  /** A descriptor that is readable when there may be completions. null: there is no descriptor, so busy-poll. */
  readonly waitFd: number | null;
  /** Remote operations progress without the target calling poll(). */
  readonly isPassive: boolean;
  /** Initiator: adds a target by its name. @throws Error */
  insert(name: Uint8Array): InsertedPeer;
  /** Initiator: removes a target, and ends its operations in flight. */
  remove(peer: bigint): void;
  /**
   * Target: creates access to its registered memory for one more initiator. `nodeIp`: that initiator's end of the TLS connection.
   * @throws Error
   */
  link(nodeIp: string | null): TargetLink;
  /**
   * Registers memory for this endpoint's own operations ("local"), or for peers' ("remote").
   * @throws Error; PinningError where RLIMIT_MEMLOCK is too low
   */
  register(memory: FixedMemory, use: "local" | "remote"): MemoryRegion;
  /**
   * Starts writing `length` bytes at `offset` of `from` to a peer's memory. Returns false if the queue is full: poll() first. The bytes
   * must not change until the completion, which means that they are in the peer's memory, so that a response over TLS cannot overtake them.
   * @throws Error
   */
  write(operation: number, from: MemoryRegion, offset: number, length: number, peer: bigint, address: bigint, key: bigint): boolean;
  /** Starts to read from a peer's memory into `length` bytes at `offset` of `into`; otherwise as write. */
  read(operation: number, into: MemoryRegion, offset: number, length: number, peer: bigint, address: bigint, key: bigint): boolean;
  /** Reports completions, and drives the provider's progress. @returns the number of completions @throws Error */
  poll(onCompletion: OnCompletion): number;
  /** Whether it is safe to block on waitFd. False if completions are already pending. */
  mayWait(): boolean;
  /** Drops operations in flight without completions, and releases all registered memory. @throws Error */
  close(): void;
}

type EitherRole = "device" | "waitFd" | "register" | "poll" | "mayWait" | "close";

/** The client's end. */
export interface TargetEndpoint extends Pick<FabricEndpoint, EitherRole | "isPassive" | "link"> {
  /** Whether the endpoint's memory changes only during poll(), so the thread can use received bytes in place. */
  readonly writesOnlyInPoll?: boolean;
}

/** The bytes of an open file, from a position on. */
export interface FileRange {
  readonly fd: number;
  readonly position: number;
}

/** The node's end. */
export interface InitiatorEndpoint extends Pick<FabricEndpoint, EitherRole | "insert" | "remove" | "write" | "read"> {
  /** Like write, from a file that stays open until the completion. Absent: it sends only from memory. */
  writeFile?(operation: number, from: FileRange, length: number, peer: bigint, address: bigint, key: bigint): boolean;
}

/** @throws RangeError */
export function checkRange({ memory }: MemoryRegion, offset: number, length: number): void {
  if (offset < 0 || length < 1 || offset + length > memory.length) throw new RangeError(`${offset}+${length} of ${memory.length} bytes`);
}

/** Memory cannot be pinned. The message names RLIMIT_MEMLOCK, since that cause is not obvious. */
export class PinningError extends Error {
  override readonly name = "PinningError";

  constructor(call: string, length: number) {
    super(`${call}: no memory: ${Math.ceil(length / 1024)} KiB have to be pinned; check ulimit -l (RLIMIT_MEMLOCK)`);
  }
}
