/** The state and path of an inode before a batch first touched it. A rebase needs them, and the node may no longer have them by then. */
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Name } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";

/** PATH_MAX. It also ends a cycle among outdated names. */
const PATH_MAX_BYTES = 4_096;

export interface Origin {
  readonly attributes: InodeAttributes;
  /** The directory in which the inode was last seen; 0: unknown. */
  readonly parent: number;
  /** The root, or else the topmost inode whose name the mount does not know. */
  readonly anchor: number;
  /** The inode's path, relative to the anchor. */
  readonly path: Name;
}

interface NamedInode {
  readonly number: number;
  readonly stored: InodeAttributes;
  readonly namedIn: NamedInode | null;
  readonly name: Name;
}

export function originOf(inode: NamedInode): Origin {
  let path = "";
  let at = inode;
  for (; at.number !== ROOT_INO && at.namedIn !== null && path.length < PATH_MAX_BYTES; at = at.namedIn)
    path = path === "" ? at.name : `${at.name}/${path}`;
  return { attributes: inode.stored, parent: inode.namedIn?.number ?? 0, anchor: at.number, path };
}
