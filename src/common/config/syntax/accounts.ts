/** Users and groups by name or number, and paths that start in a user's home directory. */

import { existsSync } from "node:fs";
import { homeDirectory } from "#common/process/home-directory.ts";
import { uidForDefaultsIn } from "#common/process/system/user-namespace.ts";

/** uid_t and gid_t less (id_t)-1, which means "no change" to chown(2). */
export const ID_MAX = 2 ** 32 - 2;
/** An unreachable directory service must not hang a command. */
const LOOKUP_TIMEOUT_MS = 30_000;
/** Arguments of one getent(1), far below the limit of exec. */
const IDS_AT_ONCE = 1_000;
/** Fields of passwd(5); group(5) has its ID in the same place. */
const ID_FIELD = 2;
const GROUP_FIELD = 3;
const HOME_FIELD = 5;

/** The fields of an entry; null: there is none. getent(1) consults every source of nsswitch.conf, so LDAP and SSSD accounts count. */
function lookUp(database: "passwd" | "group", name: string): string[] | null {
  // getent would take "-x" for an option and "+5" for a number.
  if (!/^[^-+\s:\0][^:\0\n]{0,255}$/.test(name)) return null;
  return entriesOf(database, [name])[0] ?? null;
}

/** The entries that exist. */
function entriesOf(database: "passwd" | "group", keys: readonly string[]): string[][] {
  const getent = Bun.which("getent", { PATH: `/usr/bin:/bin:${process.env.PATH ?? ""}` });
  if (getent === null) return [];
  const { stdout } = Bun.spawnSync([getent, database, ...keys], { stderr: "ignore", timeout: LOOKUP_TIMEOUT_MS });
  const lines = stdout.toString().split("\n");
  return lines.filter((line) => line !== "").map((line) => line.split(":"));
}

/** The names of those IDs that this machine knows. */
export function accountNames(database: "passwd" | "group", ids: readonly number[]): Map<number, string> {
  const names = new Map<number, string>();
  for (let at = 0; at < ids.length; at += IDS_AT_ONCE) {
    for (const fields of entriesOf(database, ids.slice(at, at + IDS_AT_ONCE).map(String)))
      names.set(Number(fields[ID_FIELD]), fields[0] ?? "");
  }
  return names;
}

/** The home directories of the accounts in /etc/passwd. Those of a directory service are rarely on a local disk. */
export function localHomes(): string[] {
  return entriesOf("passwd", ["--service=files"])
    .map((fields) => fields[HOME_FIELD] ?? "")
    .filter((home) => home.startsWith("/"));
}

/** The ID of a user ("passwd") or a group, given by number or name. null: out of range, or this machine knows no such name. */
export function parseAccount(database: "passwd" | "group", text: string): number | null {
  const given = text.trim();
  const id = Number(/^\d+$/.test(given) ? given : lookUp(database, given)?.[ID_FIELD]);
  return id <= ID_MAX ? id : null;
}

/** The ID of a user's login group. null: this machine knows no such user. */
export function loginGroupOf(user: string): number | null {
  const id = lookUp("passwd", user)?.[GROUP_FIELD];
  return id === undefined ? null : Number(id);
}

/** This process's user, by the account database: mount(8) empties the environment. The number where there is no name. */
export function ownUserName(): string {
  const uid = String(uidForDefaultsIn("/"));
  return lookUp("passwd", uid)?.[0] ?? uid;
}

/**
 * Expands "~" and "~user" at the start of a path: no shell does that after "-o credentials=" or "--out=", or in a file.
 * The path stays as it is for an unknown user, and where it exists literally: earlier releases created directories named "~".
 */
export function expandHome(path: string, home = homeDirectory()): string {
  const [prefix, user] = /^~([^/]*)/.exec(path) ?? [];
  if (prefix === undefined || user === undefined || existsSync(path)) return path;
  const directory = user === "" ? home : lookUp("passwd", user)?.[HOME_FIELD];
  return directory ? directory + path.slice(prefix.length) : path;
}
