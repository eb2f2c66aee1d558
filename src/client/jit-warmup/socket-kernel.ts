/** Plays the kernel for a FUSE session whose device is a socket: it sends one request at a time, and waits for the reply. */
import { close, read, seqpacketPair, writeFrom } from "../../../ffi/libc/libc.ts";
import { MappedMemory } from "../../../ffi/libc/memory.ts";
import { FUSE_INIT, fuse_in_header, fuse_init_in, fuse_out_header } from "../../../ffi/libfuse3/kernel.ts";
import { fuse_init_in_ext } from "../../../ffi/libfuse3/passthrough.ts";
import type { FuseSession } from "../../mount/loop/session.ts";
import { KIB } from "../../protocol/limits.ts";

/** Of a request or reply. A socket's default buffer holds 208 KiB. */
const MESSAGE_MAX_BYTES = 128 * KIB;
const PROTOCOL = { major: 7, minor: 38 };
const EVERY_FLAG = 0xffff_ffff;
/** Anything but 0, which stands for the kernel itself. */
const PID = 1;

/** A struct's size, and the offsets and values of its fields that are not 0. They must fit 32 bits. */
export type Struct = readonly [bytes: number, ...fields: (readonly [at: number, value: number])[]];

export class SocketKernel implements Disposable {
  readonly #session: FuseSession;
  readonly #pause: () => Promise<void>;
  readonly #fd: number;
  readonly #request = new MappedMemory(MESSAGE_MAX_BYTES);
  readonly #reply = new MappedMemory(MESSAGE_MAX_BYTES);
  #unique = 0;

  /** Connects the session. `pause` lets the event loop run. */
  constructor(session: FuseSession, pause: () => Promise<void>) {
    this.#session = session;
    this.#pause = pause;
    const [own, device] = seqpacketPair();
    this.#fd = own;
    // libfuse's syntax for an existing mount, which it must not unmount.
    if (!session.mount(`/dev/fd/${device}`)) throw new Error("libfuse refuses a socket as its device");
    session.detached();
  }

  /** Offers every feature. */
  async init(): Promise<void> {
    const version = [[fuse_init_in.major, PROTOCOL.major] as const, [fuse_init_in.minor, PROTOCOL.minor] as const];
    await this.call(FUSE_INIT, 0, [
      fuse_init_in_ext.SIZE,
      ...version,
      [fuse_init_in.flags, EVERY_FLAG],
      [fuse_init_in_ext.flags2, EVERY_FLAG],
    ]);
  }

  /** Sends a request, followed by a name or by `tail` bytes of data. The session handles it at once. */
  send(opcode: number, nodeId: number, struct: Struct, tail: string | number = 0): void {
    const { bytes, view, address } = this.#request;
    const tailAt = fuse_in_header.SIZE + struct[0];
    const length = tailAt + (typeof tail === "string" ? bytes.write(`${tail}\0`, tailAt, "latin1") : tail);
    bytes.fill(0, 0, tailAt);
    this.#unique += 2;
    view.setUint32(fuse_in_header.len, length, true);
    view.setUint32(fuse_in_header.opcode, opcode, true);
    view.setUint32(fuse_in_header.unique, this.#unique, true);
    view.setUint32(fuse_in_header.nodeid, nodeId, true);
    view.setUint32(fuse_in_header.pid, PID, true);
    for (let i = 1; i < struct.length; i++) {
      const [at, value] = struct[i] as readonly [number, number];
      view.setUint32(fuse_in_header.SIZE + at, value, true);
    }
    if (writeFrom(this.#fd, address, length) !== length) throw new Error(`cannot send a request with opcode ${opcode}`);
    // The last call finds no request, as the last one of every real burst does.
    while (this.#session.handleOne());
  }

  /** Like send, and waits for the reply. @throws Error if that is an errno */
  async call(opcode: number, nodeId: number, struct: Struct, tail?: string | number): Promise<void> {
    this.send(opcode, nodeId, struct, tail);
    const { view, address, length } = this.#reply;
    for (;;) {
      if (read(this.#fd, address, length) < 0) await this.#pause();
      // Notifications have no request id.
      else if (view.getUint32(fuse_out_header.unique, true) !== 0) break;
    }
    const error = view.getInt32(fuse_out_header.error, true);
    if (error !== 0) throw new Error(`a request with opcode ${opcode} failed with errno ${-error}`);
  }

  /** A field of the last reply's body. */
  replied(at: number): number {
    return this.#reply.view.getUint32(fuse_out_header.SIZE + at, true);
  }

  [Symbol.dispose](): void {
    close(this.#fd);
    this.#request.close();
    this.#reply.close();
  }
}
