/** Estimates whether a restore fits the quotas. It shares the snapshot's chunks, so it needs space only for records, except in a volume. */
import { INLINE_FILE_MAX_BYTES } from "#client/fs/read/small-files.ts";
import { KIB } from "#common/protocol/limits.ts";
import type { QuotasLeft, Space } from "./quotas.ts";

/** Bounds on the records of one entry, without its content. */
const RECORDS_MIN_BYTES = 128;
export const RECORDS_MAX_BYTES = KIB;
/** The credit that a small write needs beyond its bytes (fs/space). */
const TENANT_MARGIN_BYTES = 512 * KIB;
/** The fewest directories that the trash needs for the deletions of one day (client/fs/trash/trash-layout.ts). */
const TRASH_DIRECTORIES_MIN = 4;
const TRASH_DIRECTORIES_MAX = 131;
const NAMESPACE_MARGIN_BYTES = 2 * KIB;

/** The inodes that a restore would create and delete. Of the bytes that it creates, only those within records count. */
export interface RestorePlan {
  readonly created: Space;
  readonly deleted: Space;
  /** The bytes that the created files have in chunks. */
  readonly sharedBytes: number;
}

export function writableBytes({ tenant, namespace }: QuotasLeft): number {
  return Math.min(tenant.bytes - TENANT_MARGIN_BYTES, namespace.bytes - NAMESPACE_MARGIN_BYTES);
}

export function freeInodes({ tenant, namespace }: QuotasLeft): number {
  return Math.min(tenant.inodes, namespace.inodes);
}

export function inlineBytes(size: number): number {
  return size <= INLINE_FILE_MAX_BYTES ? size : 0;
}

/** The most that restoring a snapshot with this many inodes can create. */
export function worstCase(inodes: number): Space {
  return { inodes, bytes: inodes * INLINE_FILE_MAX_BYTES };
}

/** Whether a restore's bytes surely fit without deleting anything. */
export function fitsInAddition({ bytes, inodes }: Space, left: QuotasLeft): boolean {
  return inodes === 0 || bytes + inodes * RECORDS_MAX_BYTES <= writableBytes(left);
}

/** The trash needs directories: some for its first entry, and later at most one for each. */
export function fitsWithTrash({ created, deleted, sharedBytes }: RestorePlan, left: QuotasLeft): boolean {
  if (left.excludesSnapshots && created.bytes + sharedBytes + created.inodes * RECORDS_MAX_BYTES > left.namespace.bytes) return false;
  const directories = Math.min(TRASH_DIRECTORIES_MIN + deleted.inodes, TRASH_DIRECTORIES_MAX);
  return fitsInAddition(created, left) && created.inodes + directories <= freeInodes(left);
}

/** Whether a restore may fit. False: it surely does not fit, even if it deletes first. */
export function mayFit({ created, deleted }: RestorePlan, left: QuotasLeft): boolean {
  const inodes = created.inodes - deleted.inodes;
  const bytes = created.bytes - deleted.bytes + inodes * (inodes > 0 ? RECORDS_MIN_BYTES : RECORDS_MAX_BYTES);
  return bytes <= writableBytes(left) && inodes <= freeInodes(left);
}
