/**
 * The kernel checks permissions against the inodes that it has looked up. But create, unlink, rmdir and rename reach the filesystem with
 * names, and another mount may have given a name to another inode since. These checks cover that inode.
 *
 * They are conservative, because ACLs, capabilities and fs.protected_regular are not known here. An uncertain case fails with ESTALE: the kernel
 * then looks the name up again, checks the new inode itself, and repeats the call once.
 */
import { narrowedMode } from "./acl.ts";
import { FsError } from "./errno.ts";
import { type Attr, type Caller, type Name, OpenFlag, UNKNOWN_ID, UNSEEN_PID } from "./vfs.ts";

const STICKY = 0o1000;
const READ = 0o4;
const WRITE = 0o2;

/** The kernel would mark another directory as deleted than the one that the call removes. */
export const OTHER_VICTIM = new FsError("ESTALE");

/** The lookups of a call's second attempt. */
export interface SecondLookups {
  /**
   * The result of the second lookup of a name, which is null if the name was absent. undefined: the kernel has not looked this name up
   * again.
   */
  found(directory: Attr, name: Name): Attr | null | undefined;
}

/** The checks of one request. */
export class AccessChecks {
  readonly #caller: Caller;
  readonly #lookups: SecondLookups | undefined;
  readonly #victim: number | undefined;

  /** `victim`: see Vfs.rmdir. */
  constructor(caller: Caller, lookups: SecondLookups | undefined, victim?: number) {
    this.#victim = victim;
    this.#caller = caller;
    this.#lookups = lookups;
  }

  /** open(2) with O_CREAT has found a file where the kernel saw none. @throws FsError ESTALE, EACCES */
  requireMayOpen(directory: Attr, name: Name, file: Attr, flags: number): void {
    this.#caller.noteFound?.(directory.ino, name, file.ino);
    const access = flags & OpenFlag.O_ACCMODE;
    const writes = access !== OpenFlag.O_RDONLY || (flags & OpenFlag.O_TRUNC) !== 0;
    const isProtected = (directory.mode & STICKY) !== 0 && file.uid !== this.#caller.uid && file.uid !== directory.uid;
    if (!isProtected && hasAccess(this.#caller, file, (access === OpenFlag.O_WRONLY ? 0 : READ) | (writes ? WRITE : 0))) return;
    throw this.#failure(this.#lookups?.found(directory, name), "EACCES");
  }

  /** The name is removed, replaced or moved. @throws FsError ESTALE, EPERM */
  requireMayRemove(directory: Attr, name: Name, inode: Attr): void {
    this.#caller.noteFound?.(directory.ino, name, inode.ino);
    const { uid } = this.#caller;
    if ((directory.mode & STICKY) === 0 || uid === 0 || uid === inode.uid || uid === directory.uid) return;
    this.#requireChecked(directory, name, inode, "EPERM");
  }

  /** An rmdir or a rename has found this inode to remove, or none. @throws OTHER_VICTIM */
  requireVictim(inode: Attr | null): void {
    if (this.#victim !== undefined && this.#victim !== inode?.ino) throw OTHER_VICTIM;
  }

  /** A directory gets another parent, which changes its ".." entry. @throws FsError ESTALE, EACCES */
  requireMayReparent(directory: Attr, name: Name, moved: Attr): void {
    // Every such call would need a second attempt, which overlayfs does not make with the same name.
    if (this.#caller.uid === UNKNOWN_ID) return;
    if (!hasAccess(this.#caller, moved, WRITE)) this.#requireChecked(directory, name, moved, "EACCES");
  }

  #requireChecked(directory: Attr, name: Name, inode: Attr, refusal: "EPERM" | "EACCES"): void {
    const checked = this.#lookups?.found(directory, name);
    if (checked?.ino !== inode.ino) throw this.#failure(checked, refusal);
  }

  /** A second attempt fails for good. Threads that cannot be told apart share their lookups, so theirs may be a first one. */
  #failure(checked: Attr | null | undefined, refusal: "EPERM" | "EACCES"): FsError {
    return new FsError(checked === undefined || this.#caller.pid === UNSEEN_PID ? "ESTALE" : refusal);
  }
}

/** Whether the caller certainly has these permission bits. */
export function hasAccess(
  caller: Pick<Caller, "uid" | "gid" | "isInGroup">,
  { mode: fullMode, uid, gid, aclSummary = 0 }: Attr,
  bits: number,
): boolean {
  const mode = narrowedMode(fullMode, aclSummary);
  const allows = (shift: number): boolean => ((mode >> shift) & bits) === bits;
  if (caller.uid === 0) return true;
  if (caller.uid === uid) return allows(6);
  // The caller's supplementary groups are not always visible, so it may be a member.
  return allows(3) && (allows(0) || caller.gid === gid || caller.isInGroup?.(gid) === true);
}
