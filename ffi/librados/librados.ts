/**
 * librados (rados/librados.h), API version 3: Ceph 14 and later. Its threads must not call back into JavaScript, so operations are started
 * asynchronously and polled for completion.
 *
 * It is loaded by soname only when a Ceph pool is used.
 */
import { dlopen, type Pointer, ptr, read, toArrayBuffer } from "bun:ffi";
import { getSystemErrorMap } from "node:util";
import { asPointer } from "../libc/libc.ts";

const LIBRADOS = "librados.so.2";

const SYMBOLS = {
  rados_create2: { args: ["ptr", "ptr", "ptr", "u64"], returns: "int" },
  rados_conf_read_file: { args: ["ptr", "ptr"], returns: "int" },
  rados_conf_set: { args: ["ptr", "ptr", "ptr"], returns: "int" },
  rados_connect: { args: ["ptr"], returns: "int" },
  rados_shutdown: { args: ["ptr"], returns: "void" },
  rados_mon_command: { args: ["ptr", "ptr", "u64", "ptr", "u64", "ptr", "ptr", "ptr", "ptr"], returns: "int" },
  rados_buffer_free: { args: ["ptr"], returns: "void" },
  rados_ioctx_create: { args: ["ptr", "ptr", "ptr"], returns: "int" },
  rados_ioctx_destroy: { args: ["ptr"], returns: "void" },
  rados_ioctx_get_pool_name: { args: ["ptr", "ptr", "u32"], returns: "int" },
  rados_ioctx_set_namespace: { args: ["ptr", "ptr"], returns: "void" },
  rados_aio_create_completion2: { args: ["ptr", "ptr", "ptr"], returns: "int" },
  rados_aio_is_complete: { args: ["ptr"], returns: "int" },
  rados_aio_get_return_value: { args: ["ptr"], returns: "int" },
  rados_aio_release: { args: ["ptr"], returns: "void" },
  rados_create_write_op: { args: [], returns: "ptr" },
  rados_release_write_op: { args: ["ptr"], returns: "void" },
  rados_write_op_create: { args: ["ptr", "int", "ptr"], returns: "void" },
  rados_write_op_write_full: { args: ["ptr", "ptr", "u64"], returns: "void" },
  rados_write_op_remove: { args: ["ptr"], returns: "void" },
  rados_aio_write_op_operate: { args: ["ptr", "ptr", "ptr", "ptr", "ptr", "int"], returns: "int" },
  rados_create_read_op: { args: [], returns: "ptr" },
  rados_release_read_op: { args: ["ptr"], returns: "void" },
  rados_read_op_stat: { args: ["ptr", "ptr", "ptr", "ptr"], returns: "void" },
  rados_read_op_read: { args: ["ptr", "u64", "u64", "ptr", "ptr", "ptr"], returns: "void" },
  rados_aio_read_op_operate: { args: ["ptr", "ptr", "ptr", "ptr", "int"], returns: "int" },
  rados_object_list_begin: { args: ["ptr"], returns: "ptr" },
  rados_object_list_end: { args: ["ptr"], returns: "ptr" },
  rados_object_list_slice: { args: ["ptr", "ptr", "ptr", "u64", "u64", "ptr", "ptr"], returns: "void" },
  rados_object_list_cursor_free: { args: ["ptr", "ptr"], returns: "void" },
  rados_object_list_cursor_cmp: { args: ["ptr", "ptr", "ptr"], returns: "int" },
  rados_object_list: { args: ["ptr", "ptr", "ptr", "u64", "ptr", "u64", "ptr", "ptr"], returns: "int" },
  rados_object_list_free: { args: ["u64", "ptr"], returns: "void" },
} as const;

export type RadosSymbols = ReturnType<typeof dlopen<typeof SYMBOLS>>["symbols"];

/** A failed librados call, with its name and errno. */
export class RadosError extends Error {
  override readonly name = "RadosError";
  /** The errno, as a positive number. */
  readonly errno: number;

  constructor(call: string, errno: number) {
    super(`${call}: ${getSystemErrorMap().get(-errno)?.[1] ?? `errno ${errno}`}`);
    this.errno = errno;
  }
}

export function cString(text: string): Uint8Array {
  return Buffer.from(`${text}\0`, "utf8");
}

/** An out parameter for one pointer. */
export function outPointer(): BigUint64Array {
  return new BigUint64Array(1);
}

/** @throws RadosError for a negative result */
export function check(call: string, result: number): number {
  if (result < 0) throw new RadosError(call, -result);
  return result;
}

/** A connection to a Ceph cluster. */
export class RadosCluster implements Disposable {
  readonly symbols: RadosSymbols;
  readonly #handle: Pointer;
  #isClosed = false;

  /**
   * Connects, and blocks this thread meanwhile. `user` as in "client.NAME". `conf` null: the library's default locations.
   * @throws RadosError; Error if the library is missing
   */
  constructor(user: string, conf: string | null, options: Readonly<Record<string, string>>) {
    this.symbols = dlopen(LIBRADOS, SYMBOLS).symbols;
    const out = outPointer();
    check("rados_create2", this.symbols.rados_create2(out, cString("ceph"), cString(user), 0));
    this.#handle = asPointer(out[0] as bigint);
    try {
      check("rados_conf_read_file", this.symbols.rados_conf_read_file(this.#handle, conf === null ? null : cString(conf)));
      for (const [name, value] of Object.entries(options)) {
        check(`rados_conf_set ${name}`, this.symbols.rados_conf_set(this.#handle, cString(name), cString(value)));
      }
      check("rados_connect", this.symbols.rados_connect(this.#handle));
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** An io context of a pool: to be given to rados_ioctx_destroy. @throws RadosError */
  ioctx(pool: string, namespace: string): Pointer {
    const out = outPointer();
    check(`rados_ioctx_create ${pool}`, this.symbols.rados_ioctx_create(this.#handle, cString(pool), out));
    const ioctx = asPointer(out[0] as bigint);
    this.symbols.rados_ioctx_set_namespace(ioctx, cString(namespace));
    return ioctx;
  }

  /** Sends a monitor command (ceph(8)), and blocks this thread meanwhile. @throws RadosError */
  monCommand(command: Readonly<Record<string, string>>): string {
    const text = cString(JSON.stringify(command));
    const commands = new BigUint64Array([BigInt(ptr(text))]);
    // Address and length of the response.
    const out = new BigUint64Array(2);
    const address = ptr(out);
    // `text` is also passed as an empty input, to keep it alive during the call: `commands` holds only its address.
    const result = this.symbols.rados_mon_command(this.#handle, commands, 1, text, 0, address, asPointer(address + 8), null, null);
    const buffer = read.ptr(address, 0);
    try {
      check("rados_mon_command", result);
      const length = Number(out[1]);
      return buffer === 0 || length === 0 ? "" : Buffer.from(toArrayBuffer(asPointer(buffer), 0, length)).toString("utf8");
    } finally {
      if (buffer !== 0) this.symbols.rados_buffer_free(asPointer(buffer));
    }
  }

  /** No operation may be in flight. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.symbols.rados_shutdown(this.#handle);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}
