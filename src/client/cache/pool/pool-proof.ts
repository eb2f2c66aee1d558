/** Proves that kiseki has created a directory in cache_dir. A name is no proof: the option may name any directory of a user by mistake. */
import { lstatSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { LOCK_FILE, lockPath, readPoolRecord } from "./pool-record.ts";
import { RESERVED_FILE } from "./space.ts";

const GROUP_AND_OTHERS = 0o077;
/** The entries of a pool (pool.ts), and their temporary files. */
const OWN_NAME_PATTERN =
  /^(chunks|files|staging|claim|(pool\.(lock|key)|reserved|(keys|policy|names|store|snapshot)\.json)(\.\w+)?|(control|adopt-\d+)\.sock)$/;
/** The names that a pool has in these of its directories. */
const CONTENT_PATTERNS = new Map([
  ["chunks", /^[0-9a-f]{2}$/],
  ["staging", /^[0-9a-f]+\.(manifest|next)/],
]);

/** kiseki creates all directories in cache_dir like this. */
export function isPrivate(path: string): boolean {
  const found = lstatSync(path, { throwIfNoEntry: false });
  return found !== undefined && (found.mode & GROUP_AND_OTHERS) === 0;
}

/** A cleaner or a power failure can take the record in a pool's lock. Its plaintext must still be wiped, so its layout counts too. */
export function isProvenPool(path: string): boolean {
  if (readPoolRecord(lockPath(path)) !== null) return true;
  if (!isPrivate(path)) return false;
  const entries = readdirSync(path, { withFileTypes: true });
  if (!entries.every(({ name }) => OWN_NAME_PATTERN.test(name))) return false;
  const isOwnContent = (name: string): boolean => {
    const pattern = CONTENT_PATTERNS.get(name);
    return pattern !== undefined && readdirSync(join(path, name)).some((each) => pattern.test(each));
  };
  return (
    entries.length === 0 ||
    entries.some((entry) => (entry.isDirectory() ? isOwnContent(entry.name) : [LOCK_FILE, RESERVED_FILE].includes(entry.name)))
  );
}
