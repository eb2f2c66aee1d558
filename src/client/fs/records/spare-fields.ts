/**
 * The birth time and the ACL summary of an inode. Both use fields of the record that have no other meaning for the inode's type, so earlier
 * releases read the record, and keep the values when they rewrite it.
 *
 *   birth time    a directory's `target`, in decimal; `mtimeBumps` of other inodes. Microseconds since the epoch; "" and 0: unknown
 *   ACL summary   `rdev`, except for devices, which have none (../posix/acl.ts)
 */
import { FileType, type InodeAttributes, isDirectory } from "./inode-record.ts";

export function isDevice(mode: number): boolean {
  const type = mode & FileType.MASK;
  return type === FileType.BLOCK || type === FileType.CHARACTER;
}

/** The birth time in microseconds since the epoch, or 0 if it is unknown. */
export function birthUsOf(attributes: InodeAttributes): number {
  return isDirectory(attributes) ? Number(attributes.target) || 0 : attributes.mtimeBumps;
}

export function setBirthUs(attributes: InodeAttributes, birthUs: number): void {
  if (isDirectory(attributes)) attributes.target = birthUs === 0 ? "" : String(birthUs);
  else attributes.mtimeBumps = birthUs;
}

/** The ACL summary, or 0 if the inode has no ACL, or is a device. */
export function aclSummaryOf({ mode, rdev }: Pick<InodeAttributes, "mode" | "rdev">): number {
  return isDevice(mode) ? 0 : rdev;
}

export function setAclSummary(attributes: InodeAttributes, summary: number): void {
  if (!isDevice(attributes.mode)) attributes.rdev = summary;
}
