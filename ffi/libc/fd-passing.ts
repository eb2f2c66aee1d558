/**
 * Passes descriptors between processes with SCM_RIGHTS over a Unix datagram socket (unix(7), cmsg(3)). The receiver shares the open file
 * description and its locks. The kernel keeps it open in transit.
 */
import { dlopen, FFIType } from "bun:ffi";
import { AF_UNIX, EAGAIN, EINTR, SOCK_CLOEXEC, SOCK_NONBLOCK } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { cmsghdr, iovec, msghdr, sockaddr_un } from "./layout.ts";
import { check, close, errno } from "./libc.ts";
import { MappedMemory } from "./memory.ts";

/** sys/socket.h */
const SOCK_DGRAM = 2;
const SOL_SOCKET = 1;
const SCM_RIGHTS = 1;
const MSG_DONTWAIT = 0x40;
const MSG_NOSIGNAL = 0x4000;
const MSG_CMSG_CLOEXEC = 0x40000000;

const SUN_PATH_BYTES = sockaddr_un.SIZE - sockaddr_un.sun_path;
const FD_BYTES = 4;
/** Limits of one message. The kernel closes further descriptors, and cuts the text. A path of 4 KiB fits, also as JSON. */
const FDS_MAX = 8;
const TEXT_MAX_BYTES = 32_768;
const CONTROL_BYTES = cmsghdr.SIZE + FDS_MAX * FD_BYTES;

/** Offsets in the memory of one message. */
const IOVEC_AT = msghdr.SIZE;
const CONTROL_AT = IOVEC_AT + iovec.SIZE;
const ADDRESS_AT = CONTROL_AT + CONTROL_BYTES;
const TEXT_AT = ADDRESS_AT + 112;

const library = dlopen("libc.so.6", {
  socket: { args: ["int", "int", "int"], returns: "int" },
  bind: { args: ["int", "ptr", "u32"], returns: "int" },
  sendmsg: { args: ["int", "ptr", "int"], returns: FFIType.i64_fast },
  recvmsg: { args: ["int", "ptr", "int"], returns: FFIType.i64_fast },
});
const libc = library.symbols;

function newSocket(): number {
  return check("socket", libc.socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
}

/** struct sockaddr_un. @throws RangeError: longer than 107 bytes; /proc/self/fd/N/name is a way around that */
function writeAddress(bytes: Buffer, path: string): void {
  const length = Buffer.byteLength(path);
  if (length === 0 || length >= SUN_PATH_BYTES) throw new RangeError(`socket path of ${length} bytes: expected 1 to 107`);
  bytes.writeUInt16LE(AF_UNIX, sockaddr_un.sun_family);
  bytes.write(path, sockaddr_un.sun_path);
}

/** A msghdr with its buffers. */
function newMessage(textBytes: number, controlBytes: number): MappedMemory {
  const memory = new MappedMemory(TEXT_AT + textBytes);
  const pointer = (at: number, to: number) => memory.bytes.writeBigUInt64LE(BigInt(memory.at(to)), at);
  pointer(msghdr.msg_iov, IOVEC_AT);
  memory.bytes.writeBigUInt64LE(1n, msghdr.msg_iovlen);
  pointer(msghdr.msg_control, CONTROL_AT);
  memory.bytes.writeBigUInt64LE(BigInt(controlBytes), msghdr.msg_controllen);
  pointer(IOVEC_AT, TEXT_AT);
  memory.bytes.writeBigUInt64LE(BigInt(textBytes), IOVEC_AT + iovec.iov_len);
  return memory;
}

/** Sends `fd`, with one zero byte, to the socket bound to `path`. @throws LibcError: ENOENT, ECONNREFUSED (no listener) */
export function sendDescriptor(path: string, fd: number): void {
  sendDescriptors(path, [fd], "\0");
}

/** Sends one message with any descriptors and a text that is not empty. @throws LibcError: also EAGAIN (the queue is full) */
export function sendDescriptors(path: string, fds: readonly number[], text: string): void {
  const textBytes = Buffer.byteLength(text);
  if (fds.length > FDS_MAX || textBytes > TEXT_MAX_BYTES)
    throw new RangeError(`a message of ${fds.length} descriptors and ${textBytes} bytes`);
  const controlBytes = fds.length === 0 ? 0 : cmsghdr.SIZE + fds.length * FD_BYTES;
  const socket = newSocket();
  try {
    using memory = newMessage(textBytes, controlBytes);
    writeAddress(memory.bytes.subarray(ADDRESS_AT), path);
    memory.bytes.write(text, TEXT_AT);
    memory.bytes.writeBigUInt64LE(BigInt(memory.at(ADDRESS_AT)), msghdr.msg_name);
    memory.bytes.writeUInt32LE(sockaddr_un.SIZE, msghdr.msg_namelen);
    memory.bytes.writeBigUInt64LE(BigInt(controlBytes), CONTROL_AT);
    memory.bytes.writeInt32LE(SOL_SOCKET, CONTROL_AT + cmsghdr.cmsg_level);
    memory.bytes.writeInt32LE(SCM_RIGHTS, CONTROL_AT + cmsghdr.cmsg_type);
    for (const [i, fd] of fds.entries()) memory.bytes.writeInt32LE(fd, CONTROL_AT + cmsghdr.SIZE + i * FD_BYTES);
    check("sendmsg", Number(libc.sendmsg(socket, memory.address, MSG_NOSIGNAL | MSG_DONTWAIT)));
  } finally {
    close(socket);
  }
}

export interface DescriptorMessage {
  readonly text: string;
  /** The received descriptors, which are close-on-exec. The caller owns them. */
  readonly fds: readonly number[];
}

/** A datagram socket at a path, at which descriptors arrive. */
export class DescriptorSocket implements Disposable {
  readonly #socket: number;
  #closed = false;

  /** Binds to `path`, which must not exist. The caller unlinks it. @throws LibcError */
  constructor(path: string) {
    this.#socket = newSocket();
    try {
      const address = Buffer.alloc(sockaddr_un.SIZE);
      writeAddress(address, path);
      check("bind", libc.bind(this.#socket, address, sockaddr_un.SIZE));
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** Returns a received close-on-exec descriptor, which the caller owns, or null. Drops messages without exactly one. @throws LibcError */
  receive(): number | null {
    for (let message = this.receiveMessage(); message !== null; message = this.receiveMessage()) {
      if (message.fds.length === 1) return message.fds[0] ?? null;
      for (const fd of message.fds) close(fd);
    }
    return null;
  }

  /** Returns the next message, or null if none is queued. @throws LibcError */
  receiveMessage(): DescriptorMessage | null {
    for (;;) {
      using memory = newMessage(TEXT_MAX_BYTES, CONTROL_BYTES);
      const length = Number(libc.recvmsg(this.#socket, memory.address, MSG_DONTWAIT | MSG_CMSG_CLOEXEC));
      if (length >= 0) return { text: memory.bytes.toString("utf8", TEXT_AT, TEXT_AT + length), fds: descriptorsIn(memory.bytes) };
      const number = errno();
      if (number === EAGAIN) return null;
      if (number !== EINTR) throw new LibcError("recvmsg", number);
    }
  }

  /** The kernel closes any descriptors that are still queued. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    close(this.#socket);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

function descriptorsIn(message: Buffer): number[] {
  const hasRights =
    message.readBigUInt64LE(msghdr.msg_controllen) > BigInt(cmsghdr.SIZE) &&
    message.readInt32LE(CONTROL_AT + cmsghdr.cmsg_level) === SOL_SOCKET &&
    message.readInt32LE(CONTROL_AT + cmsghdr.cmsg_type) === SCM_RIGHTS;
  const count = hasRights ? (Number(message.readBigUInt64LE(CONTROL_AT)) - cmsghdr.SIZE) / FD_BYTES : 0;
  return Array.from({ length: count }, (_, i) => message.readInt32LE(CONTROL_AT + cmsghdr.SIZE + i * FD_BYTES));
}
