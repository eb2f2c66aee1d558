/** Finds the storage node that a pki directory belongs to, and the reverse. */
import { existsSync, readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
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

/** The same for a node that must run. @throws CommandError */
export function requireOwnNode(pki: string): string {
  const address = ownNodeAddress(pki);
  if (address !== null) return address;
  throw new CommandError(ExitStatus.unreachable, `${dirname(pki)}: its storage node is not running; start it with kiseki serve`);
}

/** The pki directory for --data-dir. @throws CommandError */
export function pkiOf(dataDir: string): string {
  if (dataDir === "") throw new CommandError(ExitStatus.usage, "--data-dir is empty; give that of kiseki serve");
  const { path, database, pki } = new DataDirectory(resolve(dataDir));
  try {
    statSync(database);
    return pki;
  } catch (error) {
    const why =
      (error as NodeJS.ErrnoException).code === "EACCES"
        ? "permission denied; run this as the node's user, or as root"
        : "not a storage node's data directory; give the --data-dir of kiseki serve";
    throw new CommandError(ExitStatus.failure, `${path}: ${why}`, { cause: error });
  }
}
