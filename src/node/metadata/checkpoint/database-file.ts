/**
 * The space of a shard's database file. Each commit allocates the blocks that its checkpoint will need. Otherwise a full disk would leave
 * a WAL that can neither be checkpointed nor grow, and not even a deletion could be committed.
 *
 * Release 0.6.0 punched holes into older databases. Only a finished commit shows which of them it reuses, so they are allocated right after
 * it. If that fails, the next commit fails too, which releases the disk's reserve.
 */

import type { Database } from "bun:sqlite";
import { fstatSync } from "node:fs";
import { constants } from "node:os";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { SEEK_DATA, SEEK_HOLE } from "#ffi/libc/constants.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { seek } from "#ffi/libc/flock.ts";
import { allocateAhead } from "#ffi/libc/libc.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { allocatedBytes, diskSpace, METADATA_DISK_FULL } from "#node/disk/disk-space.ts";
import { canShrink, pragmaOf } from "../tables/database.ts";
import { WalPages } from "./wal-pages.ts";

/** A rewrite is worth a restart of the node if it frees at least this much, and this part of the file. */
const REWRITE_GAIN_MIN_BYTES = 4 * MIB;
const REWRITE_GAIN_MIN_PART = 1 / 10;

export class DatabaseFile {
  /** The file's descriptor is open for writing, until the shard closes. */
  readonly fd: number;
  readonly path: string;
  /** Whether the file can shrink. It is false for a database from before release 0.6.0, until it is rewritten. */
  readonly canShrink: boolean;
  readonly #db: Database;
  /** The pages in the WAL, or null if the file has no holes. */
  readonly #walPages: WalPages | null;
  /** The offsets of committed pages that may lie in holes. */
  readonly #unallocated = new Set<number>();
  #committedBytes: number;

  constructor(db: Database, path: string, fd: number) {
    this.#db = db;
    this.path = path;
    this.fd = fd;
    this.#committedBytes = this.bytes;
    this.canShrink = canShrink(db);
    this.#walPages = !this.canShrink && seek(fd, 0, SEEK_HOLE) < fstatSync(fd).size ? new WalPages(db, path) : null;
    // An inherited WAL may need more than the disk has, and must not keep the node from serving.
    this.#walPages?.takeNew();
  }

  /** The file's length, once the open transaction is committed and checkpointed. */
  get bytes(): number {
    return pragmaOf(this.#db, "page_count") * PAGE_BYTES;
  }

  /** The part of the file's length that holds no data. */
  get unusedBytes(): number {
    return pragmaOf(this.#db, "freelist_count") * PAGE_BYTES;
  }

  /** The bytes by which only a rewrite would shorten the file; 0 if they are too few to matter. */
  get rewriteGainBytes(): number {
    if (this.canShrink) return 0;
    const { bytes, unusedBytes } = this;
    return unusedBytes >= Math.max(REWRITE_GAIN_MIN_BYTES, bytes * REWRITE_GAIN_MIN_PART) ? unusedBytes : 0;
  }

  /** The disk's free space, read by descriptor, because an open shard keeps working when its directory is renamed. */
  get diskFreeBytes(): number {
    return diskSpace(`/proc/self/fd/${this.fd}`).freeBytes;
  }

  /**
   * Whether the disk has space for a checkpoint. It is false for a WAL that an earlier release has left on a full disk. Its checkpoint
   * would only use up the space that commits need.
   */
  get fitsCheckpoint(): boolean {
    const stats = fstatSync(this.fd);
    const missingBytes = this.#committedBytes - Math.max(stats.size, allocatedBytes(stats));
    return missingBytes <= 0 || missingBytes <= this.diskFreeBytes;
  }

  /** Call just before a commit. @returns the length to pass to committed() @throws NodeError "no_space" */
  allocate(): number {
    const { bytes } = this;
    const addedBytes = bytes - this.#committedBytes;
    this.#fillHoles();
    if (addedBytes > 0) this.#allocateRange(this.#committedBytes, addedBytes);
    return bytes;
  }

  #fillHoles(): void {
    for (const offset of this.#unallocated) {
      // A full disk may refuse an allocation even where the file has blocks.
      if (seek(this.fd, offset, SEEK_DATA) !== offset) this.#allocateRange(offset, PAGE_BYTES);
      this.#unallocated.delete(offset);
    }
  }

  #allocateRange(offset: number, bytes: number): void {
    try {
      allocateAhead(this.fd, offset, bytes);
    } catch (error) {
      discard(error);
      // Not every filesystem can allocate ahead.
      if (error instanceof LibcError && [constants.errno.ENOSPC, constants.errno.EDQUOT].includes(error.errno))
        throw new NodeError("no_space", METADATA_DISK_FULL, { cause: error });
    }
  }

  committed(bytes: number): void {
    this.#committedBytes = bytes;
    try {
      for (const offset of this.#walPages?.takeNew() ?? []) this.#unallocated.add(offset);
      this.#fillHoles();
    } catch (error) {
      // The commit stands, and the next one tries again.
      discard(error);
    }
  }
}
