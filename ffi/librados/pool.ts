/** The objects of one namespace in a Ceph pool: asynchronous operations, and listing. */
import { type Pointer, ptr, read, toArrayBuffer } from "bun:ffi";
import { constants } from "node:os";
import { asPointer } from "../libc/libc.ts";
import { MappedMemory } from "../libc/memory.ts";
import { LIBRADOS_CREATE_EXCLUSIVE, LIBRADOS_OPERATION_FULL_TRY, rados_object_list_item } from "./layout.ts";
import { check, cString, outPointer, type RadosCluster, type RadosSymbols } from "./librados.ts";

/** Objects that the library lists at once. */
const LIST_MAX = 1_000;
/** A read's outputs: object size (u64), mtime in seconds (i64), bytes read (u64), and the results of its two steps (int). */
const RESPONSE_BYTES = 32;
const RESPONSE = { size: 0, mtime: 8, bytesRead: 16, statResult: 24, readResult: 28 };

export interface RadosOutcome {
  /** The operation's result: 0, or a negative errno. */
  readonly result: number;
  /** The bytes that a read has returned. `size` is then the object's size. */
  readonly bytesRead: number;
  readonly size: number;
  readonly mtimeSeconds: number;
}

/** An operation in flight. Its memory stays in use until it is complete. */
export class RadosOperation {
  readonly #symbols: RadosSymbols;
  readonly #completion: Pointer;
  readonly #release: () => void;
  readonly #response: DataView | null;

  constructor(symbols: RadosSymbols, completion: Pointer, response: DataView | null, release: () => void) {
    this.#symbols = symbols;
    this.#completion = completion;
    this.#response = response;
    this.#release = release;
  }

  get isComplete(): boolean {
    return this.#symbols.rados_aio_is_complete(this.#completion) !== 0;
  }

  /** Returns the operation's outcome. Call it once, when the operation is complete. */
  finish(): RadosOutcome {
    const result = this.#symbols.rados_aio_get_return_value(this.#completion);
    const number = (offset: number): number => (result < 0 ? 0 : Number(this.#response?.getBigUint64(offset, true) ?? 0));
    const response = {
      result: Math.min(0, result),
      bytesRead: number(RESPONSE.bytesRead),
      size: number(RESPONSE.size),
      mtimeSeconds: number(RESPONSE.mtime),
    };
    this.#symbols.rados_aio_release(this.#completion);
    this.#release();
    return response;
  }
}

export class RadosPool implements Disposable {
  readonly #symbols: RadosSymbols;
  readonly #ioctx: Pointer;
  /** The outputs of reads, which the library's threads write. */
  readonly #responses: MappedMemory;
  readonly #freeResponses: number[];

  /** `operationsMax`: limit on concurrent reads. @throws RadosError */
  constructor(cluster: RadosCluster, pool: string, namespace: string, operationsMax: number) {
    this.#symbols = cluster.symbols;
    this.#ioctx = cluster.ioctx(pool, namespace);
    this.#responses = new MappedMemory(operationsMax * RESPONSE_BYTES);
    this.#freeResponses = Array.from({ length: operationsMax }, (_, i) => i * RESPONSE_BYTES);
  }

  /**
   * Whether the pool exists. False once it is deleted, even if a new one has its name. Looks the pool's id up in the client's copy of the
   * OSD map.
   */
  get exists(): boolean {
    // The buffer is too small for the name, so an existing pool gives ERANGE.
    return this.#symbols.rados_ioctx_get_pool_name(this.#ioctx, new Uint8Array(1), 0) !== -constants.errno.ENOENT;
  }

  /** Replaces the object with the bytes at `address`, which are copied before this returns. `isNew`: fail with EEXIST if it exists. */
  writeFull(name: string, address: Pointer, length: number, isNew: boolean): RadosOperation {
    return this.#write(name, (op) => {
      if (isNew) this.#symbols.rados_write_op_create(op, LIBRADOS_CREATE_EXCLUSIVE, null);
      this.#symbols.rados_write_op_write_full(op, address, length);
    });
  }

  remove(name: string): RadosOperation {
    return this.#write(name, (op) => this.#symbols.rados_write_op_remove(op));
  }

  #write(name: string, prepare: (op: Pointer) => void): RadosOperation {
    const symbols = this.#symbols;
    const op = made(symbols.rados_create_write_op());
    const completion = this.#completion();
    try {
      prepare(op);
      const result = symbols.rados_aio_write_op_operate(op, this.#ioctx, completion, cString(name), null, LIBRADOS_OPERATION_FULL_TRY);
      check("rados_aio_write_op_operate", result);
    } catch (error) {
      symbols.rados_aio_release(completion);
      symbols.rados_release_write_op(op);
      throw error;
    }
    return new RadosOperation(symbols, completion, null, () => symbols.rados_release_write_op(op));
  }

  /** Whether another read fits under the limit of concurrent reads. */
  get mayRead(): boolean {
    return this.#freeResponses.length > 0;
  }

  /** Reads an object's size and mtime, and with `into` its bytes from `offset`. @throws Error unless mayRead */
  read(name: string, into: { readonly address: Pointer; readonly offset: number; readonly length: number } | null): RadosOperation {
    const symbols = this.#symbols;
    const at = this.#freeResponses.pop();
    if (at === undefined) throw new Error("librados: too many reads under way");
    const op = made(symbols.rados_create_read_op());
    const completion = this.#completion();
    const release = (): void => {
      symbols.rados_release_read_op(op);
      this.#freeResponses.push(at);
    };
    const address = (member: keyof typeof RESPONSE): Pointer => this.#responses.at(at + RESPONSE[member]);
    this.#responses.bytes.fill(0, at, at + RESPONSE_BYTES);
    symbols.rados_read_op_stat(op, address("size"), address("mtime"), address("statResult"));
    if (into !== null) {
      symbols.rados_read_op_read(op, into.offset, into.length, into.address, address("bytesRead"), address("readResult"));
    }
    const result = symbols.rados_aio_read_op_operate(op, this.#ioctx, completion, cString(name), 0);
    if (result < 0) {
      symbols.rados_aio_release(completion);
      release();
      check("rados_aio_read_op_operate", result);
    }
    return new RadosOperation(symbols, completion, new DataView(this.#responses.bytes.buffer, at, RESPONSE_BYTES), release);
  }

  #completion(): Pointer {
    const out = outPointer();
    check("rados_aio_create_completion2", this.#symbols.rados_aio_create_completion2(null, null, out));
    return asPointer(out[0] as bigint);
  }

  /** The names in hash slice `part` of `parts`; null if there are more than `max`. Blocks this thread. @throws RadosError */
  list(part: number, parts: number, max: number): string[] | null {
    const symbols = this.#symbols;
    const ioctx = this.#ioctx;
    const names: string[] = [];
    // Begin and end of the pool, and two that become those of the slice.
    const cursors = new BigUint64Array(
      [
        symbols.rados_object_list_begin,
        symbols.rados_object_list_end,
        symbols.rados_object_list_begin,
        symbols.rados_object_list_begin,
      ].map((make) => BigInt(made(make(ioctx)))),
    );
    const cursor = (index: number): Pointer => asPointer(cursors[index] as bigint);
    const items = new MappedMemory(LIST_MAX * rados_object_list_item.SIZE);
    try {
      const slice = ptr(cursors);
      symbols.rados_object_list_slice(ioctx, cursor(0), cursor(1), part, parts, asPointer(slice + 16), asPointer(slice + 24));
      // Each call advances the third cursor.
      while (symbols.rados_object_list_cursor_cmp(ioctx, cursor(2), cursor(3)) < 0) {
        const result = symbols.rados_object_list(ioctx, cursor(2), cursor(3), LIST_MAX, null, 0, items.address, asPointer(slice + 16));
        const count = check("rados_object_list", result);
        for (let i = 0; i < count; i++) names.push(textAt(items.at(i * rados_object_list_item.SIZE)));
        symbols.rados_object_list_free(count, items.address);
        if (names.length > max) return null;
      }
      return names;
    } finally {
      items.close();
      for (const index of cursors.keys()) symbols.rados_object_list_cursor_free(ioctx, cursor(index));
    }
  }

  /** No operation may be in flight. */
  close(): void {
    this.#symbols.rados_ioctx_destroy(this.#ioctx);
    this.#responses.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

function made(object: Pointer | bigint | null): Pointer {
  if (object === null) throw new Error("librados: no memory");
  return asPointer(object);
}

/** The oid of a rados_object_list_item. */
function textAt(item: Pointer): string {
  const length = Number(read.u64(item, rados_object_list_item.oid_length));
  return Buffer.from(toArrayBuffer(asPointer(read.ptr(item, rados_object_list_item.oid)), 0, length)).toString("utf8");
}
