/**
 * The plaintext of inode and dentry records. This directory encodes and decodes records and does no I/O: composition.ts and extent-map.ts
 * cover region records, and xattr-sum.ts the checksum of extended attributes. ../shard encrypts the results.
 *
 * Both layouts are fixed and little-endian. The record's key identifies the inode.
 *
 *     inode   version u8 = 2, bits u8, regions u16, mode u32, uid u32, gid u32, rdev u32, nlink u32,
 *             size u64, allocated u64, parent u64, generation f64, mtimeBumps f64,
 *             {atime, mtime, ctime}: seconds i64, nanoseconds u32 each;
 *             sum of names 16, sum of extended attributes 16; regions x generation u48; symlink target to the end
 *     dentry  version u8 = 2, type u8 (mode >> 12), file id 16, name to the end
 *
 * The attributes authenticate the inode's other records with the sum of its names' hashes, the sum of its extended attributes, and the
 * generations of its first regions. These expose a record that is older or newer than the attributes.
 */

import { FILE_ID_BYTES, type FileId } from "#client/crypto/file-id.ts";
import { toOffset } from "../posix/offsets.ts";
import { InodeFlag, type Name, type Offset } from "../posix/vfs.ts";

const RECORD_VERSION = 2;
const SUM_BYTES = 16;
const NAME_SUM_OFFSET = 100;
const XATTR_SUM_OFFSET = NAME_SUM_OFFSET + SUM_BYTES;
const INODE_FIXED_BYTES = XATTR_SUM_OFFSET + SUM_BYTES;
const GENERATION_BYTES = 6;
/** Bits of the second byte: one for extended attributes, then one per chattr flag. Older records have no flag bits set. */
const BIT_HAS_XATTRS = 1;
const FLAG_BITS: readonly (readonly [bit: number, flag: number])[] = [
  [2, InodeFlag.IMMUTABLE],
  [4, InodeFlag.APPEND],
  [8, InodeFlag.NODUMP],
  [16, InodeFlag.NOATIME],
];
const DENTRY_NAME_OFFSET = 2 + FILE_ID_BYTES;
/** Regions whose generations the attributes hold: a file's first 16 GiB, in at most 1.5 KiB. */
export const REGIONS_TRACKED_MAX = 256;
/** The sum of no names. */
export const NO_NAMES = "\0".repeat(SUM_BYTES);

/** File types (S_IFMT), stat(2). */
export const FileType = {
  MASK: 0o170000,
  SOCKET: 0o140000,
  SYMLINK: 0o120000,
  REGULAR: 0o100000,
  BLOCK: 0o060000,
  DIRECTORY: 0o040000,
  CHARACTER: 0o020000,
  FIFO: 0o010000,
} as const;

/** The fields of an inode record. For a directory, the node's counters supplement nlink and the times. See also spare-fields.ts. */
export interface InodeAttributes {
  /** The inode's identity, independent of its number. It is not in the plaintext, but the encryption is bound to it. */
  fileId: FileId;
  mode: number;
  uid: number;
  gid: number;
  rdev: number;
  /** The link count. Unused for a directory, which reports 2 + counters.links. */
  nlink: number;
  size: Offset;
  /** Bytes covered by extents, for st_blocks. */
  allocated: number;
  /** A directory's parent; 0 for other inodes. */
  parent: number;
  /** Increases with every change of content. The kernel's pages are valid while it is unchanged. */
  generation: number;
  /** A directory's bump count when mtime was last set explicitly. Later bumps override that mtime. */
  mtimeBumps: number;
  /** The XOR of the hashes of the inode's names (client/crypto/name-hash.ts, 16 bytes); NO_NAMES for the root. */
  nameSum: string;
  /** The checksum of its extended attributes (xattr-sum.ts, 16 bytes); "" if it has none. */
  xattrSum: string;
  /** chattr's flags, values of InodeFlag. */
  flags: number;
  /** For each of the first REGIONS_TRACKED_MAX regions, the generation with which its content was written; 0, or beyond the end: there is none. */
  regionGenerations: readonly number[];
  atimeSec: number;
  atimeNsec: number;
  mtimeSec: number;
  mtimeNsec: number;
  ctimeSec: number;
  ctimeNsec: number;
  /** A symbolic link's target. */
  target: Name;
}

/** The attributes of an empty inode that belongs to root and has no link. All its times are `sec` and `nsec`. */
export function emptyAttributes(fileId: FileId, mode: number, sec: number, nsec: number): InodeAttributes {
  return {
    fileId,
    mode,
    uid: 0,
    gid: 0,
    rdev: 0,
    nlink: 0,
    size: 0,
    allocated: 0,
    parent: 0,
    generation: 0,
    mtimeBumps: 0,
    nameSum: NO_NAMES,
    xattrSum: "",
    flags: 0,
    regionGenerations: NO_REGIONS,
    atimeSec: sec,
    atimeNsec: nsec,
    mtimeSec: sec,
    mtimeNsec: nsec,
    ctimeSec: sec,
    ctimeNsec: nsec,
    target: "",
  };
}

export function isDirectory({ mode }: InodeAttributes): boolean {
  return (mode & FileType.MASK) === FileType.DIRECTORY;
}

/** Whether two states of an inode differ at most in their atime. Its other records are then the same too. */
export function isSameExceptAtime(a: InodeAttributes, b: InodeAttributes): boolean {
  return a.fileId === b.fileId && Buffer.compare(encodeInode(a), encodeInode({ ...b, atimeSec: a.atimeSec, atimeNsec: a.atimeNsec })) === 0;
}

/** A decrypted record does not have the format of this version. */
export class RecordFormatError extends Error {
  override readonly name = "RecordFormatError";
}

/** Encodes an inode record's plaintext. */
export function encodeInode(inode: InodeAttributes): Uint8Array {
  const { regionGenerations, target } = inode;
  const targetAt = INODE_FIXED_BYTES + regionGenerations.length * GENERATION_BYTES;
  fixed[0] = RECORD_VERSION;
  fixed[1] = (inode.xattrSum === "" ? 0 : BIT_HAS_XATTRS) | bitsOf(inode.flags);
  fixed[2] = regionGenerations.length;
  fixed[3] = regionGenerations.length >>> 8;
  fixedWords[4 / 4] = inode.mode;
  fixedWords[8 / 4] = inode.uid;
  fixedWords[12 / 4] = inode.gid;
  fixedWords[16 / 4] = inode.rdev;
  fixedWords[20 / 4] = inode.nlink;
  set64(24, inode.size);
  set64(32, inode.allocated);
  set64(40, inode.parent);
  fixedDoubles[48 / 8] = inode.generation;
  fixedDoubles[56 / 8] = inode.mtimeBumps;
  set64(64, inode.atimeSec);
  fixedWords[72 / 4] = inode.atimeNsec;
  set64(76, inode.mtimeSec);
  fixedWords[84 / 4] = inode.mtimeNsec;
  set64(88, inode.ctimeSec);
  fixedWords[96 / 4] = inode.ctimeNsec;
  const xattrSum = inode.xattrSum === "" ? NO_NAMES : inode.xattrSum;
  for (let i = 0; i < SUM_BYTES; i++) {
    fixed[NAME_SUM_OFFSET + i] = inode.nameSum.charCodeAt(i);
    fixed[XATTR_SUM_OFFSET + i] = xattrSum.charCodeAt(i);
  }
  const bytes = new Uint8Array(targetAt + target.length);
  bytes.set(fixedRecord);
  let at = INODE_FIXED_BYTES;
  for (const generation of regionGenerations) {
    for (let rest = generation, end = at + GENERATION_BYTES; at < end; rest = Math.floor(rest / 256)) bytes[at++] = rest % 256;
  }
  for (let i = 0; i < target.length; i++) bytes[targetAt + i] = target.charCodeAt(i);
  return bytes;
}

function bitsOf(flags: number): number {
  return flags === 0 ? 0 : FLAG_BITS.reduce((bits, [bit, flag]) => ((flags & flag) === 0 ? bits : bits | bit), 0);
}

function flagsOf(bits: number): number {
  return FLAG_BITS.reduce((flags, [bit, flag]) => ((bits & bit) === 0 ? flags : flags | flag), 0);
}

/** Decodes an inode record's plaintext. Throws RecordFormatError. */
export function decodeInode(plaintext: Uint8Array, fileId: FileId): InodeAttributes {
  if (plaintext.length < INODE_FIXED_BYTES || plaintext[0] !== RECORD_VERSION) {
    throw new RecordFormatError(`inode record: expected version ${RECORD_VERSION} and ${INODE_FIXED_BYTES} bytes or more`);
  }
  fixed.set(plaintext.length <= fixed.length ? plaintext : plaintext.subarray(0, INODE_FIXED_BYTES));
  const bits = fixed[1] as number;
  const hasXattrs = (bits & BIT_HAS_XATTRS) !== 0;
  const regions = (fixed[2] as number) | ((fixed[3] as number) << 8);
  const targetAt = INODE_FIXED_BYTES + regions * GENERATION_BYTES;
  if (regions > REGIONS_TRACKED_MAX || plaintext.length < targetAt) throw new RecordFormatError(`inode record: ${regions} regions`);
  return {
    fileId,
    nameSum: fixedText.toString("latin1", NAME_SUM_OFFSET, XATTR_SUM_OFFSET),
    xattrSum: hasXattrs ? fixedText.toString("latin1", XATTR_SUM_OFFSET, INODE_FIXED_BYTES) : "",
    flags: bits <= BIT_HAS_XATTRS ? 0 : flagsOf(bits),
    regionGenerations: regions === 0 ? NO_REGIONS : decodeGenerations(plaintext, regions),
    mode: u32(4),
    uid: u32(8),
    gid: u32(12),
    rdev: u32(16),
    nlink: u32(20),
    size: u64(24),
    allocated: Number(u64(32)),
    parent: Number(u64(40)),
    generation: fixedDoubles[48 / 8] as number,
    mtimeBumps: fixedDoubles[56 / 8] as number,
    atimeSec: seconds(64),
    atimeNsec: u32(72),
    mtimeSec: seconds(76),
    mtimeNsec: u32(84),
    ctimeSec: seconds(88),
    ctimeNsec: u32(96),
    target: plaintext.length === targetAt ? "" : asBuffer(plaintext).toString("latin1", targetAt),
  };
}

// Records are built and decoded here: typed arrays over one buffer are fast before JIT warm-up, unlike a Buffer's methods. All supported
// machines are little-endian.
// Its length includes one generation, so that a small file needs no subarray.
const fixed = new Uint8Array(144);
const fixedRecord = fixed.subarray(0, INODE_FIXED_BYTES);
const fixedText = Buffer.from(fixed.buffer);
const fixedWords = new Uint32Array(fixed.buffer);
const fixedDoubles = new Float64Array(fixed.buffer);

function u32(offset: number): number {
  return fixedWords[offset >>> 2] as number;
}

function u64(offset: number): Offset {
  const high = u32(offset + 4);
  return high < 2 ** 21 ? high * 2 ** 32 + u32(offset) : toOffset((BigInt(high) << 32n) | BigInt(u32(offset)));
}

function seconds(offset: number): number {
  return (u32(offset + 4) | 0) * 2 ** 32 + u32(offset);
}

/** Regions of an inode that has none stored. */
export const NO_REGIONS: readonly number[] = [];

function decodeGenerations(bytes: Uint8Array, count: number): number[] {
  const generations: number[] = [];
  for (let at = INODE_FIXED_BYTES; generations.length < count; at += GENERATION_BYTES) {
    let generation = 0;
    for (let i = GENERATION_BYTES - 1; i >= 0; i--) generation = generation * 256 + (bytes[at + i] as number);
    generations.push(generation);
  }
  return generations;
}

/**
 * The next generation. The step is random: if two writers change the same generation at once, the node accepts one, and the loser's records
 * must not pass for the winner's.
 */
export function nextGeneration(generation: number): number {
  // Near the end of the 6-byte range the step is 1.
  const step = generation < GENERATION_SPREAD_END ? crypto.getRandomValues(randomStep)[0] : 0;
  return generation + 1 + (step ?? 0);
}

const randomStep = new Uint16Array(1);
/** Half of the 6-byte range, reached after 2^32 changes of one file. */
const GENERATION_SPREAD_END = 2 ** 47;

/** The largest step of nextGeneration. */
const STEP_MAX = 2 ** 16;

/**
 * A file's generation after a truncate that has shortened it, or after a hole. It exceeds every result of nextGeneration, which the
 * rewritten regions get, so that a late write does not take the cut for a write.
 */
export function cutGeneration(generation: number): number {
  return nextGeneration(generation + (generation < GENERATION_SPREAD_END ? STEP_MAX : 1));
}

/** Larger than two steps of nextGeneration, so that the steps of other changes almost never add up to a multiple of it. */
const RELOCATION_STEP = 2 ** 17 + 1;

/**
 * A file's generation after compaction or key rotation has moved its bytes to other chunks. It is new, so that mounts drop their cached
 * extents. The regions keep theirs, which tell a late write when each was last written. Both records of a region have the same content, so
 * either may pass for the other. An extension by fallocate takes this step too, because it touches no byte either.
 */
export function relocatedGeneration(generation: number): number {
  return generation + (generation < GENERATION_SPREAD_END ? RELOCATION_STEP : 1);
}

/** Whether only relocations, if anything, have led from a file's generation `earlier` to `later`. */
export function isOnlyRelocated(earlier: number, later: number): boolean {
  return later >= earlier && (later - earlier) % RELOCATION_STEP === 0;
}

/**
 * A file's generation after a truncate that has removed no stored byte. It changes no record, so the step need not be random. It differs
 * from a relocation's, because the truncate cuts off another mount's buffered writes beyond the new size.
 */
export function grownGeneration(generation: number): number {
  return relocatedGeneration(generation) + 1;
}

/** Whether only the steps of relocatedGeneration and grownGeneration, if any, have led from a file's generation `earlier` to `later`. */
export function isOnlyGrown(earlier: number, later: number): boolean {
  return later >= earlier && (later - earlier) % RELOCATION_STEP <= (later - earlier) / RELOCATION_STEP;
}

/** The generations when the records of these regions are written with `generation` (0: deleted). */
export function withGenerations(before: readonly number[], regions: Iterable<number>, generation: number): readonly number[] {
  const after = [...before];
  for (const region of regions) {
    if (region >= REGIONS_TRACKED_MAX) continue;
    while (after.length <= region) after.push(0);
    after[region] = generation;
  }
  return trimmed(after);
}

/** The generations when the records from region `end` on are deleted. */
export function generationsBelow(before: readonly number[], end: number): readonly number[] {
  return before.length <= end ? before : trimmed(before.slice(0, end));
}

function trimmed(generations: number[]): readonly number[] {
  while (generations.length > 0 && generations.at(-1) === 0) generations.pop();
  return generations.length === 0 ? NO_REGIONS : generations;
}

/** Whether a region's record, written with `generation` (0: there is none), belongs to these attributes. */
export function regionFits(attributes: InodeAttributes, region: number, generation: number): boolean {
  if (region >= REGIONS_TRACKED_MAX) return generation <= attributes.generation;
  return (attributes.regionGenerations[region] ?? 0) === generation;
}

/** Encodes a dentry record's plaintext. `type` is an S_IFMT value, and `fileId` identifies the entry's inode. */
export function encodeDentry(name: Name, type: number, fileId: FileId): Uint8Array {
  const bytes = Buffer.allocUnsafe(DENTRY_NAME_OFFSET + name.length);
  bytes[0] = RECORD_VERSION;
  bytes[1] = type >>> 12;
  bytes.write(fileId, 2, "latin1");
  bytes.write(name, DENTRY_NAME_OFFSET, "latin1");
  return bytes;
}

/** Decodes a dentry record's plaintext. Throws RecordFormatError. */
export function decodeDentry(plaintext: Uint8Array): { name: Name; type: number; fileId: FileId } {
  if (plaintext.length <= DENTRY_NAME_OFFSET || plaintext[0] !== RECORD_VERSION) {
    throw new RecordFormatError("dentry record: unknown version or no name");
  }
  const bytes = asBuffer(plaintext);
  return {
    type: (plaintext[1] as number) << 12,
    fileId: bytes.toString("latin1", 2, DENTRY_NAME_OFFSET),
    name: bytes.toString("latin1", DENTRY_NAME_OFFSET),
  };
}

function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes) ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** Stores into `fixed`. Stores wrap modulo 2^32, which gives two's complement for a negative value. */
function set64(offset: number, value: Offset): void {
  const isBig = typeof value === "bigint";
  fixedWords[offset >>> 2] = isBig ? Number(BigInt.asUintN(32, value)) : value;
  fixedWords[(offset >>> 2) + 1] = isBig ? Number(value >> 32n) : Math.floor(value / 2 ** 32);
}
