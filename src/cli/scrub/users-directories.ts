/** Finds the cache directories of other users for root's scrub. They may never run kiseki on this machine again. */
import { lstatSync, readdirSync } from "node:fs";
import { join, resolve } from "node:path";
import { NODE_LOCK } from "#client/cache/pool/cache-directory.ts";
import { accountNames, localHomes } from "#common/config/syntax/accounts.ts";

const USER_VARIABLE = /\$(?:\{(?:USER|UID)\}|(?:USER|UID)\b)/g;

/** The default directories. */
export function usersDefaults(): string[] {
  return matching("/tmp/kiseki-cache-$UID").filter((path) => path === `/tmp/kiseki-cache-${ownerOf(path)}`);
}

/**
 * The directories to which a cache_dir with $USER, $UID or ~ expands for their owners. A scrub deletes files, so a matching name is not
 * enough: kiseki must have used the directory. Empty ones are left out, because each costs a process.
 */
export function usersDirectories(template: string): string[] {
  if (template.startsWith("~/")) return localHomes().flatMap((home) => usersDirectories(join(home, template.slice(1))));
  const used = matching(template).flatMap((path) => {
    const [uid, names] = [ownerOf(path), namesIn(path)];
    return uid !== null && names.includes(NODE_LOCK) && names.length > 1 ? [{ path, uid }] : [];
  });
  const users = accountNames(
    "passwd",
    used.map(({ uid }) => uid),
  );
  const expanded = (uid: number, user: string): string =>
    resolve(template.replace(USER_VARIABLE, (variable) => (variable.includes("UID") ? String(uid) : user)));
  return used.flatMap(({ path, uid }) => {
    const user = users.get(uid);
    // An account may be deleted, or its directory service down: now, or when it mounted.
    return user === undefined || [user, String(uid)].some((name) => path === expanded(uid, name)) ? [path] : [];
  });
}

/** Takes each variable for a wildcard. */
function matching(template: string): string[] {
  let paths = ["/"];
  for (const component of template.split("/")) {
    const literals = component.split(USER_VARIABLE);
    const pattern = new RegExp(`^${literals.map((literal) => RegExp.escape(literal)).join(".+")}$`);
    const namesAt = (path: string): string[] => (literals.length === 1 ? [component] : namesIn(path).filter((name) => pattern.test(name)));
    paths = paths.flatMap((path) => namesAt(path).map((name) => join(path, name)));
  }
  return paths;
}

/** Any user can create a match that root cannot read, such as a FUSE mount. That must not stop the scrub of the others. */
function namesIn(path: string): string[] {
  try {
    return readdirSync(path).sort();
  } catch {
    return [];
  }
}

/** The uid that owns `path`, or null if it is not a directory, or is unreadable as in namesIn(). */
function ownerOf(path: string): number | null {
  try {
    const stat = lstatSync(path);
    return stat.isDirectory() ? stat.uid : null;
  } catch {
    return null;
  }
}
