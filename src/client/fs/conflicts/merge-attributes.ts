/** Three-way merge of an inode's attributes: the base on which a batch was built, the batch's result, and the node's current state. Pure. */

import { isLater } from "../posix/clock.ts";
import { InodeFlag } from "../posix/vfs.ts";
import { type InodeAttributes, isOnlyRelocated, relocatedGeneration, withGenerations } from "../records/inode-record.ts";
import { aclSummaryOf, isDevice } from "../records/spare-fields.ts";
import { type InodeIntent, isOtherContent } from "./intent.ts";
import type { StoredInode } from "./node-view.ts";

const SET_ID = 0o6000;

type Field = keyof InodeAttributes;

/** These fields are merged as a group: our set-id bit must not be combined with another mount's new owner. */
const ACCESS: readonly Field[] = ["mode", "uid", "gid", "flags"];
/** An ACL, its summary and the mode together decide the access, so they are merged as a group too. */
const ACCESS_WITH_ACL: readonly Field[] = [...ACCESS, "xattrSum", "rdev"];
const ATIME: readonly Field[] = ["atimeSec", "atimeNsec"];
const MTIME: readonly Field[] = ["mtimeSec", "mtimeNsec", "mtimeBumps"];
const CTIME: readonly Field[] = ["ctimeSec", "ctimeNsec"];

export interface MergedAttributes {
  readonly attributes: InodeAttributes;
  /** The batch's xattr records belong to these attributes. */
  readonly takesXattrs: boolean;
  /** A change of owner, mode, flags or xattrs lost to another mount's. */
  readonly hasConflict: boolean;
}

/** The attributes on which the batch was built. null: unknown. */
function baseOf(inode: InodeIntent, stored: StoredInode): InodeAttributes | null {
  return inode.version === stored.version ? stored.attributes : (inode.origin?.attributes ?? null);
}

function differ(a: InodeAttributes, b: InodeAttributes, fields: readonly Field[]): boolean {
  return fields.some((field) => a[field] !== b[field]);
}

/** Compaction and key rotation give a file new chunks and a new generation, but leave its bytes and times alone. */
export function wasWrittenByOthers(inode: InodeIntent, stored: StoredInode): boolean {
  const base = baseOf(inode, stored);
  if (base === null) return true;
  // A rename or chmod changes the ctime too, so it decides only if the generation does not.
  const times = base.generation > 0 && isOnlyRelocated(base.generation, stored.attributes.generation) ? MTIME : [...MTIME, ...CTIME];
  return isOtherContent(base, stored.attributes) && differ(base, stored.attributes, ["size", ...times]);
}

/** Whether another mount has made the inode immutable or append-only, or has made it set-id without having seen the batch's content. */
export function wasProtected(inode: InodeIntent, stored: StoredInode): boolean {
  const theirs = stored.attributes;
  const base = baseOf(inode, stored) ?? inode.attributes ?? theirs;
  if ((theirs.flags & ~base.flags & (InodeFlag.IMMUTABLE | InodeFlag.APPEND)) !== 0) return true;
  return inode.changesContent && (theirs.mode & SET_ID) !== 0 && differ(base, theirs, ACCESS);
}

/** Whether the node has the content that only this batch can have written. */
export function hasOurContent(inode: InodeIntent, { attributes }: StoredInode): boolean {
  const ours = inode.attributes;
  return (
    inode.changesContent &&
    ours !== null &&
    isOnlyRelocated(ours.generation, attributes.generation) &&
    !differ(ours, attributes, ["size", ...CTIME])
  );
}

/** Leaves the link count and the names as they are on the node. `takesContent`: the batch's region records are applied. */
export function mergeAttributes(inode: InodeIntent, stored: StoredInode, takesContent: boolean): MergedAttributes {
  const theirs = stored.attributes;
  const attributes = { ...theirs };
  const [ours, base] = [inode.attributes, baseOf(inode, stored)];
  if (ours === null || base === null) {
    return { attributes, takesXattrs: false, hasConflict: ours !== null && !inode.changesNames && !inode.changesContent };
  }
  const take = (fields: readonly Field[]): void => {
    for (const field of fields) Object.assign(attributes, { [field]: ours[field] });
  };
  /** Merges a group of fields. Returns false if both sides changed them, and disagree. */
  const merge = (fields: readonly Field[]): boolean => {
    if (!differ(base, ours, fields)) return true;
    if (!differ(base, theirs, fields)) take(fields);
    return !differ(attributes, ours, fields);
  };
  const changesAcl = differ(base, ours, ["xattrSum"]) && (mayHaveAcl(base) || mayHaveAcl(ours));
  const hasConflict = changesAcl ? !merge(ACCESS_WITH_ACL) : [merge(ACCESS), merge(["xattrSum"])].includes(false);
  merge(ATIME);
  if (!inode.changesContent) merge(MTIME);
  else if (takesContent) {
    take(["size", "allocated", ...MTIME]);
    Object.assign(attributes, mergeGenerations(base, ours, theirs));
  }
  if (isLater(ours.ctimeSec, ours.ctimeNsec, theirs.ctimeSec, theirs.ctimeNsec)) take(CTIME);
  return { attributes, takesXattrs: theirs.xattrSum === base.xattrSum && attributes.xattrSum === ours.xattrSum, hasConflict };
}

function mayHaveAcl(attributes: InodeAttributes): boolean {
  return aclSummaryOf(attributes) !== 0 || isDevice(attributes.mode);
}

/** Regions that the batch does not write keep the generations that key rotation gave them. */
function mergeGenerations(
  base: InodeAttributes,
  ours: InodeAttributes,
  theirs: InodeAttributes,
): Pick<InodeAttributes, "generation" | "regionGenerations"> {
  let { regionGenerations } = theirs;
  for (let region = 0; region < Math.max(base.regionGenerations.length, ours.regionGenerations.length); region++) {
    const own = ours.regionGenerations[region] ?? 0;
    if (own !== (base.regionGenerations[region] ?? 0)) regionGenerations = withGenerations(regionGenerations, [region], own);
  }
  if (theirs.generation === base.generation) return { generation: ours.generation, regionGenerations };
  // The next batch is built on `ours`, and must see that only a relocation has happened since.
  let generation = relocatedGeneration(ours.generation);
  while (generation <= theirs.generation) generation = relocatedGeneration(generation);
  return { generation, regionGenerations };
}
