/** Replaces the functions through which one connection of bun:sqlite uses its database file (sqlite.org/c3ref/io_methods.html). */
import { type JSCallback, type Pointer, read as peek, ptr, toArrayBuffer } from "bun:ffi";
import { constants, type Database } from "bun:sqlite";

/** Version 3 of struct sqlite3_io_methods is a padded int and 18 functions. */
const METHODS_BYTES = 19 * 8;
const SLOTS = { close: 1, read: 2, write: 3, truncate: 4, sync: 5 } as const;
export type MethodName = keyof typeof SLOTS;

/** sqlite.org/rescode.html */
export const SqliteStatus = { OK: 0, IOERR: 10, CORRUPT: 11, IOERR_READ: 266, IOERR_SHORT_READ: 522 } as const;

/** Creates the replacements. `original` gives the address of a function that is replaced. */
type MakeMethods = (original: (name: MethodName) => Pointer) => Partial<Record<MethodName, JSCallback>>;

/** SQLite keeps the addresses of the tables and their callbacks, so an instance must live as long as its thread. */
export class ReplacedMethods {
  readonly #make: MakeMethods;
  /** By the address of the original table. */
  readonly #copies = new Map<number, { readonly table: BigUint64Array; readonly callbacks: object }>();

  constructor(make: MakeMethods) {
    this.#make = make;
  }

  /** Call it once for a connection, before its first statement. @returns the sqlite3_file, which is the first argument of each method */
  install(db: Database): Pointer {
    const address = new BigUint64Array(1);
    db.fileControl(constants.SQLITE_FCNTL_FILE_POINTER, address);
    const file = Number(address[0]) as Pointer;
    // The first member of an sqlite3_file points to its methods.
    const { table } = this.#copies.getOrInsertComputed(peek.ptr(file, 0), (original) => this.#copyOf(original));
    new BigUint64Array(toArrayBuffer(file, 0, 8))[0] = BigInt(ptr(table));
    return file;
  }

  #copyOf(original: number): { table: BigUint64Array; callbacks: object } {
    const table = new BigUint64Array(toArrayBuffer(original as Pointer, 0, METHODS_BYTES).slice(0));
    const callbacks = this.#make((name) => Number(table[SLOTS[name]]) as Pointer);
    for (const [name, callback] of Object.entries(callbacks)) table[SLOTS[name as MethodName]] = BigInt(callback.ptr ?? 0);
    return { table, callbacks };
  }
}
