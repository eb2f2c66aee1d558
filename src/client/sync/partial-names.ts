/**
 * A new entry is completed under a hidden name in its directory, and then renamed. That name is .kiseki-sync.KEY.VERSION. KEY belongs to
 * the final path, so each shard knows its own leftovers.
 */
import { createHash, randomBytes } from "node:crypto";
import type { Name } from "#client/fs/posix/vfs.ts";
import { keyOf } from "./scope.ts";
import type { Stat } from "./tree.ts";

const PARTIAL_NAME = /^\.kiseki-sync\.([0-9a-f]{8})\.[0-9a-f]{24}$/;
const PROCESS_TAG = randomBytes(8).toHex();
let nextNumber = 0;

function hex32(value: number): string {
  return value.toString(16).padStart(8, "0");
}

/** A name that no other run uses. */
export function uniqueName(path: Name): Name {
  return `.kiseki-sync.${hex32(keyOf(path))}.${PROCESS_TAG}${hex32(nextNumber++ >>> 0)}`;
}

/** A name that every run uses for this version of this file, and for no other. Device numbers differ between machines, so it omits the id. */
export function resumableName(path: Name, { size, mtime, ctime }: Stat): Name {
  return derivedName(keyOf(path), [path, size, mtime.sec, mtime.nsec, ctime.sec, ctime.nsec]);
}

/** The name under which a copy waits for the deletion of the entry in its place. */
export function waitingName(key: number, path: Name, isDirectory: boolean): Name {
  return derivedName(key, [path, isDirectory]);
}

function derivedName(key: number, version: readonly unknown[]): Name {
  return `.kiseki-sync.${hex32(key)}.${createHash("sha256").update(JSON.stringify(version)).digest("hex").slice(0, 24)}`;
}

/** The key in a partial name, or null for an ordinary name. */
export function keyOfPartial(name: Name): number | null {
  const key = PARTIAL_NAME.exec(name)?.[1];
  return key === undefined ? null : Number.parseInt(key, 16);
}
