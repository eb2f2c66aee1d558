/**
 * The stored form of the trash.
 *
 *   /.kiseki/trash/YYYY-MM-DD/                  a day: the deletions of that date, in UTC. Releases before 0.4.0 put their entries here
 *   /.kiseki/trash/YYYY-MM-DD/.keep-30d/        a group: the day's entries with that retention. The first ones lie here
 *   /.kiseki/trash/YYYY-MM-DD/.keep-30d/17/     a bucket: the later ones, by their PARENT, so that one path needs one bucket
 *
 * Applications see a day as one flat directory (reserved-directories.ts).
 *
 * In an entry's name, PARENT and INODE are the inode numbers of the deleted entry's directory and of the entry.
 *
 *   PARENT-INODE-NAME         a non-empty regular file, moved here when its last name was removed
 *   .link-PARENT-INODE-NAME   an empty file that records another name of such a file
 *   .dir-PARENT-INODE-NAME    an empty file with the attributes of a directory
 *   .copy-PARENT-INODE-NAME   a copy of an empty file, a symbolic link or a special file
 *   .name-PARENT-INODE-NAME   a symbolic link whose target is the whole NAME, if that was truncated
 */
import { type Name, RESERVED_NAME } from "../posix/vfs.ts";

export const TRASH_NAME = "trash";
export const TRASH_PATH: readonly Name[] = [RESERVED_NAME, TRASH_NAME];
export const DAY_PATTERN = /^\d{4}-\d\d-\d\d$/;
export const NAME_MAX_BYTES = 255;
/** A group gets buckets once it has this many entries, so a small trash spends no inodes on them. Every search reads these entries. */
export const UNBUCKETED_ENTRIES = 128;
/** The number of buckets. It is a prime, because mounts take inode numbers in blocks of a power of two. Part of the stored format. */
const BUCKETS = 127;
const DAY_MS = 86_400_000;
const GROUP_PATTERN = /^\.keep-([1-9]\d{0,5})d$/;
const ENTRY_PATTERN = /^(?:\.(link|dir|copy|name)-)?(\d{1,15})-(\d{1,15})-(.+)$/s;

export type TrashKind = "file" | "link" | "dir" | "copy" | "name";

export interface TrashName {
  readonly kind: TrashKind;
  readonly parent: number;
  readonly number: number;
  readonly name: Name;
}

/** The name may be truncated. */
export function formatTrashName({ kind, parent, number, name }: TrashName): Name {
  return `${kind === "file" ? "" : `.${kind}-`}${parent}-${number}-${name}`.slice(0, NAME_MAX_BYTES);
}

/** Parses the stored name of an entry. Returns null if no mount has created this name. */
export function parseTrashName(text: Name): TrashName | null {
  const [, kind = "file", parent, number, name] = ENTRY_PATTERN.exec(text) ?? [];
  return name === undefined ? null : { kind: kind as TrashKind, parent: Number(parent), number: Number(number), name };
}

/** The name of a day. It is in UTC, because mounts may be in different time zones. */
export function dayName(ms: number): Name {
  return new Date(ms).toISOString().slice(0, 10);
}

export function groupName(days: number): Name {
  return `.keep-${days}d`;
}

/** A group's retention in days; null: this is not the name of a group. */
export function retentionOf(name: Name): number | null {
  const days = GROUP_PATTERN.exec(name)?.[1];
  return days === undefined ? null : Number(days);
}

export function bucketName(parent: number): Name {
  return String(parent % BUCKETS);
}

/** The retention starts at the end of the day. NaN if its name is not a date. */
export function expiryMs(day: Name, days: number): number {
  return Date.parse(day) + (days + 1) * DAY_MS;
}
