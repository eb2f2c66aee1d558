/** Proves that kiseki has created a file in cache_shared. A name is no proof: the option may name any directory of a user by mistake. */
import { lstatSync, readdirSync, type Stats } from "node:fs";
import { basename, join } from "node:path";
import { codeOf } from "#common/code-of.ts";
import { KEPT_BUILD, NODE_LOCK } from "../pool/cache-directory.ts";
import { POOL_KEY_FILE } from "../pool/pool-key.ts";
import { lockPath, readPoolRecord } from "../pool/pool-record.ts";
import { REPORT_SUFFIX } from "./kept-health.ts";
import { RECORD_FILE } from "./kept-record.ts";
import { USE_LOCK } from "./kept-users.ts";

export const KEPT_ID_PATTERN = /^[0-9a-f]{32}$/;
const DATASET_LOCK_PATTERN = /^[0-9a-f]{32}\.lock$/;
/** With this many of its control files, a pool counts although its disk has lost the content of its lock. */
const CONTROL_FILES_MIN = 3;

function find(path: string): Stats | undefined {
  try {
    return lstatSync(path, { throwIfNoEntry: false });
  } catch (error) {
    if (codeOf(error) === "ENOTDIR" || codeOf(error) === "EACCES") return undefined;
    throw error;
  }
}

const isFile = (path: string): boolean => find(path)?.isFile() === true;

/** Whether the path is a finished or unfinished kept pool. The pool of a mount or a staging daemon is none. */
export function isPool(path: string): boolean {
  if (find(path)?.isDirectory() !== true) return false;
  const controlFiles = [lockPath(path), ...[RECORD_FILE, USE_LOCK, POOL_KEY_FILE].map((name) => join(path, name))];
  if (controlFiles.filter(isFile).length >= CONTROL_FILES_MIN) return true;
  const creator = isFile(lockPath(path)) ? readPoolRecord(lockPath(path)) : null;
  return creator?.kind === "mount" && creator.mountpoint === null;
}

export function isReport(path: string): boolean {
  return path.endsWith(REPORT_SUFFIX) && KEPT_ID_PATTERN.test(basename(path, REPORT_SUFFIX)) && find(path)?.isFIFO() === true;
}

/** `name` is in build/. */
export function isDatasetLock(name: string): boolean {
  return DATASET_LOCK_PATTERN.test(name);
}

/** Whether kiseki has kept pools in the directory, or it has no file of anybody else. */
export function isFitForPools(path: string): boolean {
  const build = join(path, KEPT_BUILD);
  const names = readdirSync(path).filter((name) => name !== "lost+found");
  if (names.length === 0) return true;
  const found = find(build);
  if (found?.isDirectory() !== true) return false;
  // The listing comes first, because a concurrent staging creates the lock before any other file.
  const isUnused = readdirSync(build, { withFileTypes: true }).every((entry) =>
    entry.isDirectory() ? readdirSync(join(build, entry.name)).length === 0 : isDatasetLock(entry.name),
  );
  const lock = find(join(build, NODE_LOCK));
  const hasLock = lock?.size === 0 && (lock.mode & 0o777) === 0o600 && (found.mode & 0o777) === 0o700;
  return hasLock || (isUnused && names.length === 1) || names.some((name) => KEPT_ID_PATTERN.test(name) && isPool(join(path, name)));
}
