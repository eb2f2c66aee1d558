/**
 * Keeps other processes out of an open shard. An outside reader would take itself for the last user, and delete the live WAL when it closes.
 *
 * SQLite's own lock is a POSIX lock, which a process loses when it closes any descriptor of the file, as every copy of the database does
 * (sqlite.org/howtocorrupt.html, 2.2). This lock belongs to one open file description, so only release() ends it. It covers the byte that
 * each ordinary connection must lock before it reads. The node's own connections use the VFS unix-excl, which never locks that byte.
 */
import { closeSync, constants, openSync } from "node:fs";
import { NodeError } from "#common/protocol/errors.ts";
import { tryLockByte } from "#ffi/libc/flock.ts";

/** SQLite's PENDING_BYTE, the first of the lock-byte page (sqlite.org/fileformat.html, 1.4). */
const PENDING_BYTE = 0x4000_0000;

export class ShardLock {
  /** The descriptor of the database file. */
  readonly fd: number;

  /** Creates an empty file if there is none. @throws NodeError "io" if the shard is in use; system errors */
  constructor(path: string) {
    this.fd = openSync(path, constants.O_RDWR | constants.O_CREAT, 0o600);
    try {
      if (!tryLockByte(this.fd, PENDING_BYTE))
        throw new NodeError("io", `${path}: the database is locked; end the process that has it open`);
    } catch (error) {
      this.release();
      throw error;
    }
  }

  /** Call it after the database is closed. */
  release(): void {
    closeSync(this.fd);
  }
}
