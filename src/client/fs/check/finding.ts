/** The findings of fsck. */
export type FindingKind =
  /** Attributes, extents, extended attributes or a name that are corrupt, or inconsistent with related records. */
  | "damaged"
  /** Content that is missing from the storage node, or corrupt. */
  | "chunk"
  /** An entry without an inode. */
  | "dangling"
  /** A wrong count of links, entries or allocated bytes. */
  | "count"
  /** A file or directory without a name. */
  | "lost"
  /** Records that belong to no live inode. */
  | "leftover";

export interface Finding {
  readonly kind: FindingKind;
  /** The affected inode. For an entry, its directory. */
  readonly inode: number;
  readonly what: string;
  /** Repairs the problem, and is absent if that is impossible. Resolves to false if the records have changed meanwhile. */
  readonly repair?: () => Promise<boolean>;
}
