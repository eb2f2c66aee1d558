/** For commands that walk a tree of a mount. They report an entry that fails, continue with the next, and exit with 1. */
import { lstatSync, readdirSync, type Stats } from "node:fs";
import { ExitStatus, reportFailure } from "#common/process/failure.ts";
import { pathBytes, pathText } from "#common/protocol/codec/path-text.ts";

export interface TreeEntry {
  readonly path: string;
  readonly stat: Stats;
}

/** The entries of a directory that are on its filesystem. */
export function* entriesOf(directory: TreeEntry): Generator<TreeEntry> {
  for (const name of reporting(directory.path, () => readdirSync(pathBytes(directory.path), "buffer")) ?? []) {
    const path = `${directory.path}/${pathText(Buffer.from(name))}`;
    const stat = reporting(path, () => lstatSync(pathBytes(path)));
    if (stat?.dev === directory.stat.dev) yield { path, stat };
  }
}

/** Lets a walk count a file with several hard links once. */
export class HardLinks {
  readonly #seen = new Set<number>();

  isFirst({ nlink, ino }: Stats): boolean {
    if (this.#seen.has(ino)) return false;
    if (nlink > 1) this.#seen.add(ino);
    return true;
  }
}

/** An entry that was deleted meanwhile is no failure. `code` is the name of an errno. */
export function reportEntry(path: string, code: string, why = `can't be read (${code})`): void {
  if (code === "ENOENT") return;
  process.exitCode = reportFailure({
    exitStatus: ExitStatus.failure,
    message: `${path}: ${code === "EACCES" ? "permission denied" : why}`,
  });
}

function reporting<T>(path: string, read: () => T): T | undefined {
  try {
    return read();
  } catch (error) {
    reportEntry(path, (error as NodeJS.ErrnoException).code ?? "");
    return undefined;
  }
}
