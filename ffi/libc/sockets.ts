/**
 * Non-blocking TCP sockets and epoll(7). Bun's own sockets allocate a buffer for each read, and lack sendfile(2). Calls that transfer bytes
 * return -errno; the others throw LibcError. The library is opened on first use.
 */
import { dlopen, FFIType, type Pointer } from "bun:ffi";
import { isIP } from "node:net";
import { O_CLOEXEC, SOCK_CLOEXEC, SOCK_NONBLOCK } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { check, close, errno } from "./libc.ts";

/** sys/socket.h, netinet/in.h, netinet/tcp.h, errno.h */
const AF_INET = 2;
const AF_INET6 = 10;
const SOCK_STREAM = 1;
const SOL_SOCKET = 1;
const SO_REUSEADDR = 2;
const SO_ERROR = 4;
const SO_PEERCRED = 17;
const IPPROTO_TCP = 6;
const TCP_NODELAY = 1;
const MSG_NOSIGNAL = 0x4000;
const MSG_MORE = 0x8000;
const SOMAXCONN = 4_096;
const EINPROGRESS = 115;
/** struct sockaddr_in and sockaddr_in6: family, port in network order, and the address. */
const SOCKADDR_IN = { bytes: 16, addressAt: 4, family: AF_INET } as const;
const SOCKADDR_IN6 = { bytes: 28, addressAt: 8, family: AF_INET6 } as const;
const PORT_AT = 2;

/** sys/epoll.h */
const EPOLL_CTL_ADD = 1;
const EPOLL_CTL_DEL = 2;
const EPOLLIN = 0x1;
const EPOLLOUT = 0x4;
const EPOLLET = 0x8000_0000;
/** struct epoll_event in 32-bit words: it is packed only on x86_64. Its data, here the descriptor, fills the last two. */
const EVENT_WORDS = process.arch === "x64" ? 3 : 4;
const EVENT_FD_AT = EVENT_WORDS - 2;
const EVENTS_MAX = 64;

function load() {
  return dlopen("libc.so.6", {
    socket: { args: ["int", "int", "int"], returns: "int" },
    bind: { args: ["int", "ptr", "u32"], returns: "int" },
    listen: { args: ["int", "int"], returns: "int" },
    accept4: { args: ["int", "ptr", "ptr", "int"], returns: "int" },
    connect: { args: ["int", "ptr", "u32"], returns: "int" },
    getsockname: { args: ["int", "ptr", "ptr"], returns: "int" },
    getsockopt: { args: ["int", "int", "int", "ptr", "ptr"], returns: "int" },
    setsockopt: { args: ["int", "int", "int", "ptr", "u32"], returns: "int" },
    inet_pton: { args: ["int", "ptr", "ptr"], returns: "int" },
    send: { args: ["int", "ptr", "u64", "int"], returns: FFIType.i64_fast },
    sendfile: { args: ["int", "int", "ptr", "u64"], returns: FFIType.i64_fast },
    epoll_create1: { args: ["int"], returns: "int" },
    epoll_ctl: { args: ["int", "int", "int", "ptr"], returns: "int" },
    epoll_wait: { args: ["int", "ptr", "int", "int"], returns: "int" },
  }).symbols;
}

let loaded: ReturnType<typeof load> | undefined;

function libc(): ReturnType<typeof load> {
  loaded ??= load();
  return loaded;
}

/** @throws RangeError unless `ip` is an IP address */
function socketAddress(ip: string, port: number): Buffer {
  const { bytes, addressAt, family } = isIP(ip) === 6 ? SOCKADDR_IN6 : SOCKADDR_IN;
  const address = Buffer.alloc(bytes);
  address.writeUInt16LE(family, 0);
  address.writeUInt16BE(port, PORT_AT);
  if (libc().inet_pton(family, Buffer.from(`${ip}\0`), address.subarray(addressAt)) !== 1) throw new RangeError("expected an IP address");
  return address;
}

function enable(fd: number, level: number, option: number): void {
  const on = Int32Array.of(1);
  check("setsockopt", libc().setsockopt(fd, level, option, on, on.byteLength));
}

/** A socket of the address's family. It is closed if `prepare` throws. */
function openSocket(address: Buffer, prepare: (fd: number) => void): number {
  const fd = check("socket", libc().socket(address.readUInt16LE(0), SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  try {
    // Accepted sockets inherit TCP_NODELAY.
    enable(fd, IPPROTO_TCP, TCP_NODELAY);
    prepare(fd);
    return fd;
  } catch (error) {
    close(fd);
    throw error;
  }
}

/** Port 0 selects a free one. */
export function listenAt(ip: string, port: number): { fd: number; port: number } {
  const address = socketAddress(ip, port);
  const fd = openSocket(address, (socket) => {
    enable(socket, SOL_SOCKET, SO_REUSEADDR);
    check("bind", libc().bind(socket, address, address.length));
    check("listen", libc().listen(socket, SOMAXCONN));
    check("getsockname", libc().getsockname(socket, address, Uint32Array.of(address.length)));
  });
  return { fd, port: address.readUInt16BE(PORT_AT) };
}

/** The next connection's descriptor, or -errno. */
export function accept(listener: number): number {
  const fd = libc().accept4(listener, null, null, SOCK_NONBLOCK | SOCK_CLOEXEC);
  return fd < 0 ? -errno() : fd;
}

/** Starts to connect, from the local address `source` unless that is null. The socket becomes ready when socketError() has the outcome. */
export function startConnect(ip: string, port: number, source: string | null): number {
  const address = socketAddress(ip, port);
  const local = source === null ? null : socketAddress(source, 0);
  return openSocket(address, (fd) => {
    if (local?.length === address.length) check("bind", libc().bind(fd, local, local.length));
    if (libc().connect(fd, address, address.length) < 0 && errno() !== EINPROGRESS) throw new LibcError("connect", errno());
  });
}

/** The socket's pending errno, or 0. */
export function socketError(fd: number): number {
  const error = new Int32Array(1);
  check("getsockopt", libc().getsockopt(fd, SOL_SOCKET, SO_ERROR, error, Uint32Array.of(error.byteLength)));
  return error[0] as number;
}

/** The process that has connected this Unix socket. null: it is outside this pid namespace. */
export function peerPid(fd: number): number | null {
  // struct ucred: pid, uid, gid.
  const peer = new Int32Array(3);
  check("getsockopt", libc().getsockopt(fd, SOL_SOCKET, SO_PEERCRED, peer, Uint32Array.of(peer.byteLength)));
  return peer[0] === 0 ? null : (peer[0] as number);
}

/** send(2). `hasMore`: further bytes follow at once, so these need no packet of their own. Returns the bytes sent, or -errno. */
export function send(fd: number, from: Pointer | Uint8Array, length: number, hasMore: boolean): number {
  const sent = Number(libc().send(fd, from, length, hasMore ? MSG_NOSIGNAL | MSG_MORE : MSG_NOSIGNAL));
  return sent < 0 ? -errno() : sent;
}

/** sendfile(2), which leaves the file's offset alone. Returns the bytes sent, 0 at the end of the file, or -errno. */
export function sendFile(fd: number, file: number, position: number, length: number): number {
  const sent = Number(libc().sendfile(fd, file, BigInt64Array.of(BigInt(position)), length));
  return sent < 0 ? -errno() : sent;
}

/** An edge-triggered set of sockets: each is reported once whenever it has become readable or writable. */
export class Epoll {
  /** The epoll descriptor, which is readable while ready() would report a socket. */
  readonly fd = check("epoll_create1", libc().epoll_create1(O_CLOEXEC));
  readonly #events = new Uint32Array(EVENTS_MAX * EVENT_WORDS);

  add(socket: number): void {
    const event = new Uint32Array(EVENT_WORDS);
    event[0] = EPOLLIN + EPOLLOUT + EPOLLET;
    event[EVENT_FD_AT] = socket;
    check("epoll_ctl", libc().epoll_ctl(this.fd, EPOLL_CTL_ADD, socket, event));
  }

  /** Ignores a socket that is not in the set. */
  remove(socket: number): void {
    libc().epoll_ctl(this.fd, EPOLL_CTL_DEL, socket, null);
  }

  /** Reports the sockets that have become ready. Never blocks. */
  ready(): number[] {
    const sockets: number[] = [];
    const count = libc().epoll_wait(this.fd, this.#events, EVENTS_MAX, 0);
    for (let i = 0; i < count; i++) sockets.push(this.#events[i * EVENT_WORDS + EVENT_FD_AT] as number);
    return sockets;
  }

  close(): void {
    close(this.fd);
  }
}
