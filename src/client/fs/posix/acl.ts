/**
 * POSIX ACLs (acl(5)) in the form of their extended attributes: version u32le = 2, then tag u16le, permissions u16le and id u32le for each
 * entry. Pure.
 *
 * The inode's mode is authoritative for the owner, mask and other entries of an access ACL. A chmod therefore changes only the mode, and is
 * correct on a mount that knows no ACLs.
 */
import { FsError } from "./errno.ts";
import type { Caller, Name } from "./vfs.ts";

export const ACCESS_ACL: Name = "system.posix_acl_access";
export const DEFAULT_ACL: Name = "system.posix_acl_default";

export const Permission = { READ: 0o4, WRITE: 0o2, SEARCH: 0o1 } as const;

/** linux/posix_acl.h */
const Tag = { OWNER: 0x01, USER: 0x02, OWNING_GROUP: 0x04, GROUP: 0x08, MASK: 0x10, OTHER: 0x20 } as const;
const VERSION = 2;
const HEADER_BYTES = 4;
const ENTRY_BYTES = 8;
const RWX = 0o7;
const MODE_BITS = 0o777;

/** Bits of an ACL summary. Its low six bits are the permissions that the access ACL grants to every member of the group and other classes. */
export const AclSummary = { HAS_ACCESS: 0o100, HAS_DEFAULT: 0o200 } as const;

interface AclEntry {
  readonly tag: number;
  readonly permissions: number;
  readonly id: number;
}

export type Acl = readonly AclEntry[];

export function isAclName(name: Name): boolean {
  return name === ACCESS_ACL || name === DEFAULT_ACL;
}

/** @throws FsError EINVAL */
export function decodeAcl(value: Uint8Array): Acl {
  const view = new DataView(value.buffer, value.byteOffset, value.length);
  if (value.length % ENTRY_BYTES !== HEADER_BYTES || view.getUint32(0, true) !== VERSION) throw new FsError("EINVAL");
  const acl: AclEntry[] = [];
  for (let at = HEADER_BYTES; at < value.length; at += ENTRY_BYTES)
    acl.push({ tag: view.getUint16(at, true), permissions: view.getUint16(at + 2, true) & RWX, id: view.getUint32(at + 4, true) });
  if (![Tag.OWNER, Tag.OWNING_GROUP, Tag.OTHER].every((tag) => has(acl, tag))) throw new FsError("EINVAL");
  return acl;
}

export function encodeAcl(acl: Acl): Uint8Array {
  const bytes = Buffer.alloc(HEADER_BYTES + acl.length * ENTRY_BYTES);
  let at = bytes.writeUInt32LE(VERSION);
  for (const { tag, permissions, id } of acl) at = bytes.writeUInt32LE(id, bytes.writeUInt16LE(permissions, bytes.writeUInt16LE(tag, at)));
  return bytes;
}

function has(acl: Acl, wanted: number): boolean {
  return acl.some(({ tag }) => tag === wanted);
}

/** The mode says everything that the ACL says. Such an access ACL is not stored. */
export function isMinimal(acl: Acl): boolean {
  return !has(acl, Tag.MASK);
}

/** The position in the mode of the bits of each of the three entries that it holds. */
function modeShifts(acl: Acl): ReadonlyMap<number, number> {
  return new Map([
    [Tag.OWNER, 6],
    [isMinimal(acl) ? Tag.OWNING_GROUP : Tag.MASK, 3],
    [Tag.OTHER, 0],
  ]);
}

/** `mode` with the permission bits of the ACL. */
export function modeWithAcl(mode: number, acl: Acl): number {
  const shifts = modeShifts(acl);
  return acl.reduce((bits, { tag, permissions }) => {
    const shift = shifts.get(tag);
    return shift === undefined ? bits : bits | (permissions << shift);
  }, mode & ~MODE_BITS);
}

/** The ACL after a chmod to `mode`. */
export function aclWithMode(acl: Acl, mode: number): Acl {
  const shifts = modeShifts(acl);
  return acl.map((entry) => {
    const shift = shifts.get(entry.tag);
    return shift === undefined ? entry : { ...entry, permissions: (mode >> shift) & RWX };
  });
}

/** The summary of an inode that has these extended attributes. */
export function summarizeAcls(access: Uint8Array | undefined, hasDefault: boolean): number {
  const summary = hasDefault ? AclSummary.HAS_DEFAULT : 0;
  if (access === undefined) return summary;
  let [group, other] = [RWX, RWX];
  // A named user may be in either class. A named group can only add to the rights of the owning group's members.
  for (const { tag, permissions } of decodeAcl(access)) {
    if (tag === Tag.USER || tag === Tag.OWNING_GROUP) group &= permissions;
    if (tag === Tag.USER || tag === Tag.GROUP) other &= permissions;
  }
  return summary | AclSummary.HAS_ACCESS | (group << 3) | other;
}

/** A mode that grants nobody more than the access ACL does, for checks that do not read the ACL. */
export function narrowedMode(mode: number, summary: number): number {
  if ((summary & AclSummary.HAS_ACCESS) === 0) return mode;
  const mask = (mode >> 3) & RWX;
  return mode & (~0o77 | (summary & (0o70 | mask)));
}

/** The access check algorithm of acl(5), for a caller without privileges. `acl`: null if the file has none. */
export function grants(file: { mode: number; uid: number; gid: number }, acl: Acl | null, caller: Caller, wanted: number): boolean {
  const allows = (permissions: number): boolean => (permissions & wanted) === wanted;
  const isMember = (gid: number): boolean => caller.gid === gid || caller.isInGroup?.(gid) === true;
  if (caller.uid === file.uid) return allows(file.mode >> 6);
  const mask = file.mode >> 3;
  if (acl === null) return allows(isMember(file.gid) ? mask : file.mode);
  const user = acl.find(({ tag, id }) => tag === Tag.USER && id === caller.uid);
  if (user !== undefined) return allows(user.permissions & mask);
  const groups = acl.filter(({ tag, id }) => (tag === Tag.OWNING_GROUP ? isMember(file.gid) : tag === Tag.GROUP && isMember(id)));
  return groups.length === 0 ? allows(file.mode) : groups.some(({ permissions }) => allows(permissions & mask));
}
