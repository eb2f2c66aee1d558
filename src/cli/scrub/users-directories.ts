/** Finds the cache directories of other users for root's scrub. They may never run kiseki on this machine again. */
import { lstatSync, readdirSync, readlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import { KEPT_ID_PATTERN } from "#client/cache/kept/kept-directory.ts";
import { NOTES } from "#client/cache/kept/own-directories.ts";
import { KEPT_BUILD, NODE_LOCK } from "#client/cache/pool/cache-directory.ts";
import { directoryTemplates } from "#common/config/config-file.ts";
import { accountNames, localHomes } from "#common/config/syntax/accounts.ts";
import { orDefault } from "#common/or-default.ts";

const USER_VARIABLE = /\$(?:\{(?:USER|UID)\}|(?:USER|UID)\b)/g;

/** The default directories. */
export function usersDefaults(): string[] {
  return matching("/tmp/kiseki-cache-$UID").filter((path) => path === `/tmp/kiseki-cache-${ownerOf(path)}`);
}

/**
 * The directories to which a cache_dir with $USER, $UID or ~ expands for their owners. A scrub deletes files, so a matching name is not
 * enough: kiseki must have used the directory. Empty ones are left out, because each costs a process.
 */
export function usersDirectories(template: string, isUsed = isUsedCache): string[] {
  if (template.startsWith("~/")) return localHomes().flatMap((home) => usersDirectories(join(home, template.slice(1)), isUsed));
  const used = matching(template).flatMap((path) => {
    const uid = ownerOf(path);
    return uid !== null && isUsed(path) ? [{ path, uid }] : [];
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

function isUsedCache(path: string): boolean {
  const names = namesIn(path);
  return names.includes(NODE_LOCK) && names.length > 1;
}

/** The users' directories of kept pools, with their UID:GID: those of the site's settings, and those that users have staged into. */
export function usersKeptDirectories(): { path: string; owner: string }[] {
  const templates = [process.env.KISEKI_CACHE_SHARED ?? "", ...directoryTemplates("cache_shared")].filter((text) => /^~?\//.test(text));
  const configured = templates.flatMap((template) => usersDirectories(template, mayHavePools));
  const notes = ["/tmp/kiseki-$UID", "/run/user/$UID/kiseki"].flatMap((runtime) => matching(join(runtime, NOTES)));
  return [...new Set([...configured, ...notes.flatMap(notedIn).filter(mayHavePools)])].flatMap((path) => {
    const stat = orDefault(null, () => lstatSync(path));
    return stat?.isDirectory() === true && stat.uid !== 0 ? [{ path, owner: `${stat.uid}:${stat.gid}` }] : [];
  });
}

/** A user writes these notes, so they count only for that user's own directories. */
function notedIn(notes: string): string[] {
  const uid = ownerOf(notes);
  const paths = namesIn(notes).flatMap((name) => orDefault(null, () => readlinkSync(join(notes, name))) ?? []);
  return paths.filter((path) => uid !== null && path.startsWith("/") && ownerOf(path) === uid);
}

function mayHavePools(path: string): boolean {
  const build = join(path, KEPT_BUILD);
  const inBuild = namesIn(build);
  if (!inBuild.includes(NODE_LOCK)) return false;
  return namesIn(path).some((name) => KEPT_ID_PATTERN.test(name)) || inBuild.some((name) => namesIn(join(build, name)).length > 0);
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

function namesIn(path: string): string[] {
  return orDefault(null, () => readdirSync(path).sort()) ?? [];
}

/** The uid that owns `path`, or null if it is not a directory, or is unreadable. */
function ownerOf(path: string): number | null {
  const stat = orDefault(null, () => lstatSync(path));
  return stat?.isDirectory() === true ? stat.uid : null;
}
