/** The log of a background process without the option log_file. Compute nodes often cannot write the home directory, which must not stop a job. */
import { randomUUID } from "node:crypto";
import { accessSync, constants, existsSync, mkdirSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { homeDirectory } from "../home-directory.ts";
import { printable } from "../printable.ts";
import { uidForDefaultsIn } from "../system/user-namespace.ts";
import { ownRuntimeDirectory } from "./runtime-file.ts";

export const NO_LOG = "/dev/null";

/** The file of this name in /var/log/kiseki (root) or $XDG_STATE_HOME/kiseki. null: the user has no home directory. */
export function usualLogFile(name: string): string | null {
  const directory = uidForDefaultsIn("/var/log") === 0 ? "/var/log" : process.env.XDG_STATE_HOME || defaultStateHome();
  return directory === null ? null : join(directory, "kiseki", name);
}

function defaultStateHome(): string | null {
  const home = homeDirectory();
  return home === null ? null : join(home, ".local/state");
}

/** The usual file if it can be written. Otherwise this warns, and returns a file in the runtime directory, or NO_LOG. */
export function writableLogFile(name: string): string {
  const usual = usualLogFile(name);
  const code = usual === null ? null : whyUnwritable(usual);
  if (usual !== null && code === null) return usual;
  const spare = spareLogFile(name);
  const cause = usual === null ? "this user has no home directory for the log" : `cannot write the log ${usual} (${code})`;
  const effect = spare === NO_LOG ? "nothing is logged" : `the log is ${spare}`;
  process.stderr.write(`kiseki: warning: ${printable(`${cause}, so ${effect}`)}; choose another with --log-file\n`);
  return spare;
}

function spareLogFile(name: string): string {
  try {
    const path = join(ownRuntimeDirectory(), name);
    return whyUnwritable(path) === null ? path : NO_LOG;
  } catch {
    return NO_LOG;
  }
}

/** The system's error code, or null. */
function whyUnwritable(path: string): string | null {
  try {
    if (!existsSync(path)) {
      createLog(path);
      return null;
    }
    // A write would make the live upgrade of a mount wait for a frozen filesystem.
    accessSync(path, constants.W_OK);
    const { blocks, bavail, bfree } = statfsSync(path);
    return blocks > 0 && (process.geteuid?.() === 0 ? bfree : bavail) === 0 ? "ENOSPC" : null;
  } catch (error) {
    return String(codeOf(error));
  }
}

/** A full disk or quota still takes an empty file, so this first writes a byte to another one. */
function createLog(path: string): void {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  const probe = join(dirname(path), `.${randomUUID()}`);
  try {
    writeFileSync(probe, "\n");
  } finally {
    if (existsSync(probe)) rmSync(probe);
  }
  writeFileSync(path, "", { flag: "a", mode: 0o600 });
}
