/** Where L1 has a file's region 0. ../read/region-cache.ts maintains these; the inode keeps its own, which saves each read a lookup. */

/** A cell of L1, which is cached for as long as it has this stamp. */
export interface StampedCell {
  readonly cell: number;
  readonly stamp: number;
}

/** A cell with the records of several files. */
export interface RecordCell extends StampedCell {
  usedBytes: number;
  unreadCount: number;
}

/** The place of a file's region 0 in L1. It repeats the fields of `shared`, which saves each read a CPU cache miss. */
export interface RegionPlace extends StampedCell {
  readonly shared: RecordCell;
  readonly start: number;
  readonly end: number;
  /** The generation of the file's content when the record was fetched. */
  readonly generation: number;
  /** The record is the file's whole content, and matches its attributes. */
  readonly isWholeFile: boolean;
  isUnread: boolean;
}
