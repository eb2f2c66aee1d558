/**
 * libfuse's low-level API (fuse_lowlevel.h), versions 3.10 to 3.17. It mounts, negotiates INIT and unmounts. The caller serves all other
 * requests on the device itself: libfuse's own loops call back from foreign threads, which crashes Bun's JSCallbacks.
 */
import { dlopen, JSCallback, type Pointer } from "bun:ffi";
import { asPointer, formatVaList } from "../libc/libc.ts";
import { MappedMemory } from "../libc/memory.ts";
import { fuse_args, fuse_buf, fuse_buf_room, fuse_lowlevel_ops, fuse_lowlevel_ops_size, libfuse_version_size } from "./layout.ts";

/** fuse_version() of the oldest supported library: major * 100 + minor below 3.11, and so on. */
const OLDEST_FUSE_VERSION = 310;

const SYMBOLS = {
  fuse_version: { args: [], returns: "int" },
  fuse_set_log_func: { args: ["ptr"], returns: "void" },
  fuse_session_mount: { args: ["ptr", "ptr"], returns: "int" },
  fuse_session_fd: { args: ["ptr"], returns: "int" },
  fuse_session_exited: { args: ["ptr"], returns: "int" },
  fuse_session_process_buf: { args: ["ptr", "ptr"], returns: "void" },
  fuse_session_unmount: { args: ["ptr"], returns: "void" },
  fuse_session_destroy: { args: ["ptr"], returns: "void" },
  fuse_opt_free_args: { args: ["ptr"], returns: "void" },
} as const;

/** 3.17 made fuse_session_new an inline function of the header over a versioned one; its library may lack the plain name. */
const PLAIN_NEW = { fuse_session_new: { args: ["ptr", "ptr", "u64", "ptr"], returns: "ptr" } } as const;
const VERSIONED_NEW = { fuse_session_new_versioned: { args: ["ptr", "ptr", "u64", "ptr", "ptr"], returns: "ptr" } } as const;

type SessionNew = (args: Pointer, table: Pointer, tableSize: number) => Pointer | null;

function bindSessionNew(path: string): SessionNew {
  try {
    const { fuse_session_new } = dlopen(path, PLAIN_NEW).symbols;
    return (args, table, tableSize) => orNull(fuse_session_new(args, table, tableSize, null));
  } catch (missing) {
    let versioned: ReturnType<typeof dlopen<typeof VERSIONED_NEW>>["symbols"]["fuse_session_new_versioned"];
    try {
      versioned = dlopen(path, VERSIONED_NEW).symbols.fuse_session_new_versioned;
    } catch {
      throw missing;
    }
    const version = new MappedMemory(libfuse_version_size);
    version.view.setUint32(0, 3, true);
    version.view.setUint32(4, 12, true);
    return (args, table, tableSize) => orNull(versioned(args, table, tableSize, version.address, null));
  }
}

function orNull(address: Pointer | bigint | null): Pointer | null {
  return address === null ? null : asPointer(address);
}

/** libfuse is loaded once a process: opening it again would not reload it, and its log function is global. */
export class Libfuse {
  /** fuse_version(): 314 for 3.14. */
  readonly version: number;
  readonly #symbols: ReturnType<typeof dlopen<typeof SYMBOLS>>["symbols"];
  readonly sessionNew: SessionNew;
  #log: JSCallback | null = null;

  /** `path` as for dlopen(3). Throws an Error when there is no such library, or it is older than 3.10. */
  constructor(path: string) {
    this.#symbols = dlopen(path, SYMBOLS).symbols;
    this.version = this.#symbols.fuse_version();
    if (this.version < OLDEST_FUSE_VERSION) throw new Error(`libfuse ${this.version} is too old: expected at least ${OLDEST_FUSE_VERSION}`);
    this.sessionNew = bindSessionNew(path);
  }

  /** fuse_session_process_buf(session, struct fuse_buf): calls the operation's callback before it returns. */
  processBuf(session: Pointer, buffer: Pointer): void {
    this.#symbols.fuse_session_process_buf(session, buffer);
  }

  /** Receives the lines that libfuse would print to stderr; `level` as in syslog(3). Called on this thread. */
  onLog(listener: (level: number, message: string) => void): void {
    // libfuse prints some lines piece by piece.
    let line = "";
    const callback = new JSCallback(
      (level: number, format: Pointer, args: Pointer) => {
        line += formatVaList(format, args);
        if (!line.endsWith("\n")) return;
        listener(level, line.trim());
        line = "";
      },
      { args: ["int", "ptr", "ptr"], returns: "void" },
    );
    if (callback.ptr === null) throw new Error("no memory for a JSCallback");
    this.#symbols.fuse_set_log_func(callback.ptr);
    this.#log?.close();
    this.#log = callback;
  }

  mount(session: Pointer, mountpoint: string): boolean {
    return this.#symbols.fuse_session_mount(session, Buffer.from(`${mountpoint}\0`)) === 0;
  }

  fd(session: Pointer): number {
    return this.#symbols.fuse_session_fd(session);
  }

  exited(session: Pointer): boolean {
    return this.#symbols.fuse_session_exited(session) !== 0;
  }

  unmount(session: Pointer): void {
    this.#symbols.fuse_session_unmount(session);
  }

  destroy(session: Pointer): void {
    this.#symbols.fuse_session_destroy(session);
  }

  freeArgs(args: Pointer): void {
    this.#symbols.fuse_opt_free_args(args);
  }
}

/** A fuse_session whose only callback is `init`. */
export class LowlevelSession implements Disposable {
  readonly #library: Libfuse;
  readonly #session: Pointer;
  readonly #onInit: JSCallback;
  readonly #table: MappedMemory;
  #mounted = false;
  #closed = false;

  /**
   * `args`: libfuse's argv, including argv[0]. Throws an Error if libfuse rejects them, after it has logged why. `onInit` gets struct
   * fuse_conn_info.
   */
  constructor(library: Libfuse, args: readonly string[], onInit: (connection: Pointer) => void) {
    this.#library = library;
    this.#onInit = new JSCallback((_userdata: Pointer, connection: Pointer) => onInit(connection), { args: ["ptr", "ptr"] });
    if (this.#onInit.ptr === null) throw new Error("no memory for a JSCallback");
    this.#table = new MappedMemory(fuse_lowlevel_ops_size);
    this.#table.view.setBigUint64(fuse_lowlevel_ops.init, BigInt(this.#onInit.ptr), true);
    const session = this.#create(args);
    if (session === null) {
      this.#free();
      throw new Error("fuse_session_new failed");
    }
    this.#session = session;
  }

  /** libfuse copies the arguments and the table. */
  #create(args: readonly string[]): Pointer | null {
    const strings = args.map((text) => Buffer.from(`${text}\0`));
    const total = strings.reduce((sum, bytes) => sum + bytes.length, 0);
    const textAt = fuse_args.SIZE + (args.length + 1) * 8;
    using memory = new MappedMemory(textAt + total);
    memory.view.setInt32(fuse_args.argc, args.length, true);
    memory.view.setBigUint64(fuse_args.argv, BigInt(memory.at(fuse_args.SIZE)), true);
    let at = textAt;
    strings.forEach((bytes, index) => {
      memory.bytes.set(bytes, at);
      memory.view.setBigUint64(fuse_args.SIZE + index * 8, BigInt(memory.at(at)), true);
      at += bytes.length;
    });
    const session = this.#library.sessionNew(memory.address, this.#table.address, fuse_lowlevel_ops_size);
    this.#library.freeArgs(memory.address);
    return session;
  }

  /** fuse_session_mount. Returns false when it failed; libfuse has logged why. */
  mount(mountpoint: string): boolean {
    this.#mounted = this.#library.mount(this.#session, mountpoint);
    return this.#mounted;
  }

  /** Serves another process's mount, and takes ownership of its /dev/fuse descriptor. Returns false if libfuse refuses it. */
  adopt(fd: number): boolean {
    // libfuse's syntax for an existing mount (fuse_lowlevel.h, fuse_session_mount).
    return this.#library.mount(this.#session, `/dev/fd/${fd}`);
  }

  /** Records that the mount is detached, so that close() does not unmount a later mount at the same path. */
  detached(): void {
    this.#mounted = false;
  }

  /** The descriptor of /dev/fuse. */
  get fd(): number {
    return this.#library.fd(this.#session);
  }

  /** Replies to the INIT request of `length` bytes at `request`. Returns false if libfuse has refused it and ended the session. */
  processInit(request: Pointer, length: number): boolean {
    using buffer = new MappedMemory(fuse_buf_room);
    buffer.view.setUint32(fuse_buf.size, length, true);
    buffer.view.setBigUint64(fuse_buf.mem, BigInt(request), true);
    buffer.view.setInt32(fuse_buf.fd, -1, true);
    this.#library.processBuf(this.#session, buffer.address);
    return !this.#library.exited(this.#session);
  }

  /** Unmounts unless the kernel has already, closes the device, frees everything. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#mounted) this.#library.unmount(this.#session);
    this.#library.destroy(this.#session);
    this.#free();
  }

  #free(): void {
    this.#onInit.close();
    this.#table.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
