/**
 * The space of a shard's database file. Each commit allocates the blocks that its checkpoint will need. Otherwise a full disk would leave
 * a WAL that can neither be checkpointed nor grow, and not even a deletion could be committed.
 */
import type { Database } from "bun:sqlite";
import { fstatSync } from "node:fs";
import { constants } from "node:os";
import { NodeError } from "#common/protocol/errors.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { allocateAhead } from "#ffi/libc/libc.ts";
import { allocatedBytes, diskSpace, METADATA_DISK_FULL } from "#node/datadir/disk/disk-space.ts";
import { PAGE_BYTES, pragmaOf } from "../tables/database.ts";

export class DatabaseFile {
  /** Open for writing, until the shard closes. */
  readonly fd: number;
  readonly path: string;
  readonly #db: Database;
  #committedBytes: number;

  constructor(db: Database, path: string, fd: number) {
    this.#db = db;
    this.path = path;
    this.fd = fd;
    this.#committedBytes = this.bytes;
  }

  /** Its length, once the open transaction is committed and checkpointed. */
  get bytes(): number {
    return pragmaOf(this.#db, "page_count") * PAGE_BYTES;
  }

  /** The part of that which holds no data. */
  get unusedBytes(): number {
    return pragmaOf(this.#db, "freelist_count") * PAGE_BYTES;
  }

  /** By descriptor, because an open shard keeps working when its directory is renamed. */
  get diskFreeBytes(): number {
    return diskSpace(`/proc/self/fd/${this.fd}`).freeBytes;
  }

  /** False for a WAL that an earlier release has left on a full disk. Its checkpoint would only use up the space that commits need. */
  get fitsCheckpoint(): boolean {
    const stats = fstatSync(this.fd);
    const missingBytes = this.#committedBytes - Math.max(stats.size, allocatedBytes(stats));
    return missingBytes <= 0 || missingBytes <= this.diskFreeBytes;
  }

  /** Call just before a commit. @returns the length to pass to committed() @throws NodeError "no_space" */
  allocate(): number {
    const { bytes } = this;
    const addedBytes = bytes - this.#committedBytes;
    try {
      if (addedBytes > 0) allocateAhead(this.fd, this.#committedBytes, addedBytes);
    } catch (error) {
      // Not every filesystem can allocate ahead.
      if (error instanceof LibcError && [constants.errno.ENOSPC, constants.errno.EDQUOT].includes(error.errno))
        throw new NodeError("no_space", METADATA_DISK_FULL, { cause: error });
    }
    return bytes;
  }

  committed(bytes: number): void {
    this.#committedBytes = bytes;
  }
}
