/** Replaces the way in which one connection of bun:sqlite reads its database file. */
import { FFIType, JSCallback, type Pointer } from "bun:ffi";
import type { Database } from "bun:sqlite";
import { ReplacedMethods, SqliteStatus } from "./io-methods.ts";

/** Fills `length` bytes at `target`, and returns whether it could. It must not throw. */
export type ReadHook = (target: Pointer, length: number, position: number) => boolean;

/** The hooks, by the address of their sqlite3_file. */
const hooks = new Map<number, ReadHook>();

const methods = new ReplacedMethods(() => ({
  read: new JSCallback(
    (file: number, target: Pointer, length: number, position: number | bigint) =>
      hooks.get(file)?.(target, length, Number(position)) === true ? SqliteStatus.OK : SqliteStatus.IOERR_READ,
    { args: ["ptr", "ptr", "int", FFIType.i64_fast], returns: "int" },
  ),
}));

/** Call it once, before the first statement. After the returned function is called, the connection can only be closed. */
export function hookReads(db: Database, hook: ReadHook): () => void {
  const file = methods.install(db);
  hooks.set(file, hook);
  return () => void hooks.delete(file);
}
