import { ExitStatus, reportFailure } from "#common/process/failure.ts";
import type { TreeEntry } from "./place.ts";

/** Lets a walk count a file with several hard links once. */
export class HardLinks {
  readonly #seen = new Set<number>();

  isFirst({ nlink, ino }: TreeEntry["stat"]): boolean {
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
