/** fsck's summary of an inode, against which it checks names and counts. */
import { type FileId, sumHashes } from "#client/crypto/file-id.ts";

export interface SeenInode {
  /** The version of the inode's attribute record. */
  readonly version: number;
  /** The inode's file id. null: the attributes are corrupt, and no entry has supplied the id yet. */
  fileId: FileId | null;
  readonly isReadable: boolean;
  readonly type: number;
  readonly nlink: number;
  readonly nameSum: string;
  /** The number of entries found for the inode, and the sum of their hashes. */
  names: number;
  foundSum: string;
  /** The entries and subdirectories that were found in a directory. */
  entries: number;
  subdirectories: number;
}

export type SeenInodes = Map<number, SeenInode>;

/** Counts an entry that refers to the inode. */
export function countName(seen: SeenInode, hash: string): void {
  seen.names++;
  seen.foundSum = sumHashes(seen.foundSum, hash);
}
