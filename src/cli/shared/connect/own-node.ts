/** Finds the storage node that a pki directory belongs to. */
import { existsSync, readFileSync, realpathSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { DataDirectory } from "#node/datadir/data-directory.ts";

/** null: `ca` is a copy outside a node's data directory, or does not exist. */
export function dataDirectoryOf(ca: string): DataDirectory | null {
  if (!existsSync(ca)) return null;
  const pki = realpathSync(ca);
  // The directory's own pki may be a symbolic link.
  const candidates = [pki, resolve(ca)].map((path) => new DataDirectory(dirname(path)));
  return candidates.find((one) => existsSync(one.database) && existsSync(one.pki) && realpathSync(one.pki) === pki) ?? null;
}

/** The address of that node on this host; null if it is not running. */
export function ownNodeAddress(ca: string): string | null {
  const listen = dataDirectoryOf(ca)?.listen;
  if (listen === undefined || !existsSync(listen)) return null;
  return readFileSync(listen, "utf8")
    .trim()
    .replace(/^0\.0\.0\.0:/, "127.0.0.1:")
    .replace(/^\[::\]:/, "[::1]:");
}
