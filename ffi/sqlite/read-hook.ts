/** Replaces the way in which one connection of bun:sqlite reads its database file (sqlite.org/c3ref/io_methods.html). */
import { FFIType, JSCallback, type Pointer, read as peek, ptr, toArrayBuffer } from "bun:ffi";
import { constants, type Database } from "bun:sqlite";
import { asPointer } from "../libc/libc.ts";

/** Version 3 of struct sqlite3_io_methods is a padded int and 18 functions, of which xRead is the second. */
const METHODS_BYTES = 19 * 8;
const READ_SLOT = 2;
/** sqlite.org/rescode.html */
const SQLITE_OK = 0;
const SQLITE_IOERR_READ = 266;

/** Fills `length` bytes at `target`, and returns whether it could. It must not throw. */
export type ReadHook = (target: Pointer, length: number, position: number) => boolean;

/** The hooks, by the address of their sqlite3_file. */
const hooks = new Map<number, ReadHook>();
/** The changed copy of each original table of methods. SQLite keeps its address, so it lives as long as the process. */
const tables = new Map<number, BigUint64Array>();
let callback: JSCallback | null = null;

function hookedCopyOf(original: number): BigUint64Array {
  callback ??= new JSCallback(
    (file: number, target: Pointer, length: number, position: number | bigint) =>
      hooks.get(file)?.(target, length, Number(position)) === true ? SQLITE_OK : SQLITE_IOERR_READ,
    { args: ["ptr", "ptr", "int", FFIType.i64_fast], returns: "int" },
  );
  const table = new BigUint64Array(toArrayBuffer(asPointer(original), 0, METHODS_BYTES).slice(0));
  table[READ_SLOT] = BigInt(callback.ptr ?? 0);
  tables.set(original, table);
  return table;
}

/** Call it once, before the first statement. After the returned function is called, the connection can only be closed. */
export function hookReads(db: Database, hook: ReadHook): () => void {
  const address = new BigUint64Array(1);
  db.fileControl(constants.SQLITE_FCNTL_FILE_POINTER, address);
  const file = asPointer(address[0] as bigint);
  const original = peek.ptr(file, 0);
  // The first member of an sqlite3_file points to its methods.
  new BigUint64Array(toArrayBuffer(file, 0, 8))[0] = BigInt(ptr(tables.get(original) ?? hookedCopyOf(original)));
  hooks.set(file, hook);
  return () => void hooks.delete(file);
}
