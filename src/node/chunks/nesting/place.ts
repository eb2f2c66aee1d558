/** A directory or a bucket's prefix, seen only as far as rules.ts needs it to tell whose it is. */
import { existsSync, realpathSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { RECORDS } from "../store-records.ts";

export type StoreKind = "data directory" | "chunk store";

/** Calls throw NodeError, or the system's errors. */
export interface Place {
  readonly kind: "directory" | "prefix";
  /** A path or a URL. */
  readonly name: string;
  /** The enclosing place, or null at the root of the filesystem or bucket. */
  parent(): Place | null;
  child(name: string): Place;
  /** The names of the places directly below. */
  children(): Promise<string[]>;
  /** The store whose root this is, by its marks; null if it has none. */
  store(): Promise<StoreKind | null>;
  /** Whether an error of these calls says that this user may not look. */
  isDenial(error: unknown): boolean;
}

/** Resolves the symbolic links in an absolute path whose last components may not exist yet. */
export function canonicalPath(path: string): string {
  return existsSync(path) ? realpathSync(path) : join(canonicalPath(dirname(path)), basename(path));
}

function hasCode(error: unknown, ...codes: string[]): boolean {
  return codes.includes(codeOf(error));
}

function isDataDirectory(path: string): boolean {
  const { database, tenants, restoring, restored, audit, listen, member } = new DataDirectory(path);
  // A finished backup has a copy of the metadata beside its manifest.
  if (!existsSync(tenants) || existsSync(join(path, "backup.json"))) return false;
  if (existsSync(restoring)) return true;
  // A backup's directory "work" has a copy of the metadata, but none of the files that a node or a restore adds.
  const isCopy = basename(path) === "work" && ![restored, audit, listen, member].some((file) => existsSync(file));
  return existsSync(database) && !isCopy;
}

/** `path` is absolute, and need not exist. */
export function directoryPlace(path: string): Place {
  return canonicalPlace(canonicalPath(path));
}

function canonicalPlace(name: string): Place {
  return {
    kind: "directory",
    name,
    // A parent is not resolved again. Under QEMU's user mode, "/" resolves to a directory below itself.
    parent: () => (name === "/" ? null : canonicalPlace(dirname(name))),
    child: (child) => directoryPlace(join(name, child)),
    async children() {
      const entries = await readdir(name, { withFileTypes: true }).catch((error: unknown) => {
        if (hasCode(error, "ENOENT", "ENOTDIR")) return [];
        throw error;
      });
      return entries.filter((entry) => entry.isDirectory()).map((entry) => entry.name);
    },
    store: async () => (isDataDirectory(name) ? "data directory" : existsSync(join(name, RECORDS)) ? "chunk store" : null),
    isDenial: (error) => hasCode(error, "EACCES", "EPERM"),
  };
}
