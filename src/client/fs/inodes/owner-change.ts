/**
 * A chmod or chown that races with another mount's chown. The kernel has checked it against the former owner, so it must take effect before that chown
 * or not at all. Otherwise a user could set the set-user-ID bit on a file that root has just taken from them.
 */
import { FsError } from "../posix/errno.ts";
import { type Caller, type SetAttr, UNKNOWN_ID } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";

const SET_GID = 0o2000;
const SET_ID = 0o6000;
/**
 * A request that the kernel checked against the former owner arrives within this time. Afterwards the kernel's check, which knows
 * capabilities, decides alone.
 */
const REMEMBERED_MS = 60_000;

type Ownership = Pick<InodeAttributes, "mode" | "uid" | "gid">;

/** Another mount's recent changes of one inode's owner or group. */
export interface OwnerChange {
  /** The recent former owners. null: unknown, so any user may be a former owner. */
  readonly formerUids: ReadonlySet<number> | null;
  readonly untilMs: number;
}

export function noteOwnerChange(earlier: OwnerChange | null, formerUid: number): OwnerChange {
  const nowMs = performance.now();
  const recent = earlier !== null && nowMs < earlier.untilMs ? earlier.formerUids : [];
  return { formerUids: recent === null ? null : new Set(recent).add(formerUid), untilMs: nowMs + REMEMBERED_MS };
}

/**
 * The owner change of a directory that serves the requests of a merged one. The kernel may have checked them against the merged directory's
 * owner.
 */
export function unknownOwnerChange(): OwnerChange {
  return { formerUids: null, untilMs: performance.now() + REMEMBERED_MS };
}

/** Buffered attributes, ordered before another mount's change of the owner or group from `before` to `after`. */
export function pendingAfterOwnerChange(pending: PendingAttributes, before: Ownership, after: Ownership): PendingAttributes {
  const { mode, uid, gid, ...rest } = pending;
  const surviving: PendingAttributes = rest;
  if (uid !== undefined && after.uid === before.uid) surviving.uid = uid;
  if (gid !== undefined && after.gid === before.gid) surviving.gid = gid;
  if (mode !== undefined && after.mode === (before.mode & ~SET_ID)) surviving.mode = mode & ~SET_ID;
  return surviving;
}

/** Buffered attributes, ordered before another mount's chmod. A write's clearing of set-id bits does not count as a chmod. */
export function pendingAfterModeChange(pending: PendingAttributes, before: Ownership, after: Ownership): PendingAttributes {
  const { mode, ...rest } = pending;
  // This mount's own commit can be fetched before its response arrives, and a late write must still clear the bits.
  const survives = mode === undefined || mode === after.mode || ((before.mode ^ after.mode) & ~SET_ID) === 0;
  if (survives) return pending;
  const cleared = before.mode & ~mode & after.mode & SET_ID;
  return cleared === 0 ? rest : { ...rest, mode: after.mode & ~cleared };
}

/** The part of a setattr that is still allowed after another mount's recent chown. @throws FsError EPERM */
export function allowedAfterOwnerChange(inode: Ownership & { ownerChange: OwnerChange | null }, change: SetAttr, caller: Caller): SetAttr {
  const { ownerChange } = inode;
  if (ownerChange === null || caller.uid === 0 || performance.now() >= ownerChange.untilMs) return change;
  const { mode } = change;
  // Older kernels clear set-id bits by a setattr in the name of any writer.
  const changesMode = mode !== undefined && ((mode ^ inode.mode) & ~(inode.mode & SET_ID) & 0o7777) !== 0;
  const needsOwner = changesMode || change.uid !== undefined || change.gid !== undefined;
  const mayBeFormer = caller.uid === UNKNOWN_ID || (ownerChange.formerUids?.has(caller.uid) ?? true);
  if (needsOwner && caller.uid !== inode.uid && mayBeFormer) throw new FsError("EPERM");
  if (mode === undefined || (mode & SET_GID) === 0 || caller.isInGroup?.(change.gid ?? inode.gid) === true) return change;
  return { ...change, mode: mode & ~SET_GID };
}

/**
 * Whether the change sets a set-id bit. Such a change is not buffered: after a restart of the mount process it would be replayed without
 * these checks.
 */
export function setsSetId({ mode = 0 }: SetAttr): boolean {
  return (mode & SET_ID) !== 0;
}
