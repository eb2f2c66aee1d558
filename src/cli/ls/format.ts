/** The lines of `kiseki ls`. They are in path-text.ts's encoding, so that names keep their bytes. */

import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { Location } from "#client/sync/location.ts";
import { type Stat, textOf } from "#client/sync/tree.ts";
import { accountNames } from "#common/config/syntax/accounts.ts";
import { printablePath } from "#common/process/printable.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import type { Entry } from "./entries.ts";
import type { LsOptions } from "./options.ts";

/** The letter of ls(1), and the word in JSON. */
const TYPES: ReadonlyMap<number, readonly [letter: string, word: string]> = new Map([
  [FileType.REGULAR, ["-", "file"]],
  [FileType.DIRECTORY, ["d", "directory"]],
  [FileType.SYMLINK, ["l", "symlink"]],
  [FileType.FIFO, ["p", "fifo"]],
  [FileType.SOCKET, ["s", "socket"]],
  [FileType.CHARACTER, ["c", "character device"]],
  [FileType.BLOCK, ["b", "block device"]],
]);
/** For owner, group and others: the shift of their permissions, and the bit and letter that replace their x. */
const CLASSES = [
  [6, 0o4000, "s"],
  [3, 0o2000, "s"],
  [0, 0o1000, "t"],
] as const;
const PERMISSION_BITS = 0o7777;
/** The least widths of links, owner, group and size. Lines are printed before later ones are read, so columns can only grow. */
const WIDTHS = [1, 8, 8, 10];

/** A terminal gets escapes in place of control characters and invalid bytes. A pipe gets the bytes. */
export function shown(text: string): string {
  return process.stdout.isTTY ? printablePath(text) : text;
}

function modeText(mode: number): string {
  const classes = CLASSES.map(([shift, special, letter]) => {
    const bits = mode >> shift;
    const [set, unset] = mode & special ? [letter, letter.toUpperCase()] : ["x", "-"];
    return `${bits & 4 ? "r" : "-"}${bits & 2 ? "w" : "-"}${bits & 1 ? set : unset}`;
  });
  return `${TYPES.get(mode & FileType.MASK)?.[0] ?? "?"}${classes.join("")}`;
}

/** "2026-12-30 16:32" in the local time zone, or the seconds of a time that no Date holds. */
function localTime({ sec }: Stat["mtime"]): string {
  const date = new Date(sec * 1_000);
  if (Number.isNaN(date.getTime())) return String(sec);
  const two = (value: number): string => String(value).padStart(2, "0");
  return `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} ${two(date.getHours())}:${two(date.getMinutes())}`;
}

/** RFC 3339 with nanoseconds; null for a time that no Date holds. */
function exactTime({ sec, nsec }: Stat["mtime"]): string | null {
  const text: string | null = new Date(sec * 1_000).toJSON();
  return text?.replace(".000Z", `.${String(nsec).padStart(9, "0")}Z`) ?? null;
}

/** `directory` is where the entry's path starts. In a mount, it has only a local path. */
export function jsonLine(directory: Partial<Location> & Pick<Location, "path">, { path, type, stat, target }: Entry): string {
  const whole = `/${[...directory.path, path].filter((name) => name !== "").join("/")}`;
  const attributes = stat && {
    mode: (stat.mode & PERMISSION_BITS).toString(8).padStart(4, "0"),
    links: stat.nlink,
    uid: stat.uid,
    gid: stat.gid,
    size: stat.size,
    mtime: exactTime(stat.mtime),
  };
  const { namespace, snapshot } = directory;
  const names = { name: textOf(whole.slice(whole.lastIndexOf("/") + 1)), path: textOf(whole), namespace, snapshot };
  return JSON.stringify({ ...names, type: TYPES.get(type)?.[1], ...attributes, target: target === null ? undefined : textOf(target) });
}

export class TextLines {
  readonly #options: LsOptions;
  readonly #widths = [...WIDTHS];
  readonly #accounts = { passwd: new Map<number, string>(), group: new Map<number, string>() };

  constructor(options: LsOptions) {
    this.#options = options;
  }

  of(entries: readonly Entry[]): string[] {
    const nameOf = (name: Name): string => shown(textOf(name));
    if (this.#options.long !== true) return entries.map(({ path }) => nameOf(path));
    const listed = entries.flatMap(({ stat, ...entry }) => (stat === null ? [] : { ...entry, stat }));
    const users = this.#namesOf("passwd", new Set(listed.map(({ stat }) => stat.uid)));
    const groups = this.#namesOf("group", new Set(listed.map(({ stat }) => stat.gid)));
    const rows = listed.map((entry) => {
      const { nlink, uid, gid, size } = entry.stat;
      const sizeText = this.#options.human === true ? humanBytes(size) : String(size);
      return { ...entry, cells: [String(nlink), users.get(uid) ?? "", groups.get(gid) ?? "", sizeText] };
    });
    const widths = this.#widths;
    for (const { cells } of rows) for (const [i, cell] of cells.entries()) widths[i] = Math.max(widths[i] ?? 0, cell.length);
    return rows.map(({ path, stat, target, cells }) => {
      const padded = cells.map((cell, i) => (i === 1 || i === 2 ? cell.padEnd(widths[i] ?? 0) : cell.padStart(widths[i] ?? 0)));
      return `${modeText(stat.mode)} ${padded.join(" ")} ${localTime(stat.mtime)} ${nameOf(path)}${target === null ? "" : ` -> ${nameOf(target)}`}`;
    });
  }

  /** An ID that this machine does not know stands for itself. */
  #namesOf(database: "passwd" | "group", ids: ReadonlySet<number>): ReadonlyMap<number, string> {
    const known = this.#accounts[database];
    const missing = [...ids].filter((id) => !known.has(id));
    const found = this.#options.numeric === true ? null : accountNames(database, missing);
    for (const id of missing) known.set(id, found?.get(id) ?? String(id));
    return known;
  }
}
