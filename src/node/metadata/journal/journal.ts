/**
 * A shard's journal: the deltas applied since the database was last committed and synced. It alternates between two files.
 *
 *   append   writes entries to the current file in one call, before the deltas are acknowledged: they survive a process crash
 *   sync     fdatasync: they survive power loss
 *   rotate   switches files after a database commit. The old file is kept until that commit is durable; see release()
 *   read     returns the chain of entries that follows the database's state, at start or after a lost transaction
 *
 * The files are overwritten in place, and truncated only when oversized. An fdatasync of allocated blocks costs half as much as one after
 * an append, and needs no free space. Stale entries therefore follow the last one. They cannot be mistaken for new ones, because each entry
 * names the previous one and sequence numbers are never reused. Frames (journal-frame.ts) tell entries from the remains of clients' values.
 *
 * Entries outside the chain were never promised to be durable: they are torn, or follow one that a power failure lost. To verify this, each
 * entry records how far the journal was synced. If a synced entry is missing, the disk has lost data: "damaged".
 *
 * No entry follows the newest one, so each sync ends by appending a receipt: an entry without a delta, which no chain includes. A receipt
 * is not synced itself. It survives a process crash, and reaches the disk with the next sync, in the page that the next append changes.
 */
import { fdatasyncSync, fstatSync, ftruncateSync, openSync, readSync, writeSync } from "node:fs";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { FileSync } from "#node/disk/file-sync.ts";
import type { DeltaLog } from "./delta-log.ts";
import { consecutiveEntries, EntryWriter, type FoundEntry, type JournalEntry, MARK_BYTES, numbersAt, RECEIPT } from "./journal-entry.ts";
import { FRAME_HEADER_BYTES, findFrames, firstKey } from "./journal-frame.ts";
import { readUnframed } from "./unframed-file.ts";

/** Files grow by zeros in steps of this many bytes. */
const GROW_BYTES = 256 * 1024;
/** A file that a huge delta grew above this size is truncated when it is reused. */
const KEEP_BYTES = 8 * 1024 * 1024;
/** Syncing this much takes a disk more than half a millisecond. */
const LONG_SYNC_BYTES = 64 * 1024;
/** Erasing the header invalidates an append. After a rollback of the release, only its first entry's mark counts. */
const ERASED_BYTES = FRAME_HEADER_BYTES + MARK_BYTES;

export interface JournalFraming {
  /** A secret of the node. */
  readonly key: number;
  /** If an earlier release may have written the files last: the highest sequence number that it has reserved. */
  readonly unframedUpTo: number | null;
}

class JournalFile {
  readonly path: string;
  readonly file: FileSync;
  /** Allocated size: writes below it need no new blocks. */
  size: number;
  /** Bytes of entries since the rotation to this file. */
  length = 0;
  /** The part of `length` for which a sync has started. */
  syncedLength = 0;
  /** Sequence number of the last entry since the rotation, or 0. */
  lastSeq = 0;
  syncedSeq = 0;
  /** Whether the file's entries are still needed, though it is not the current file. */
  held = false;

  constructor(path: string) {
    this.path = path;
    // O_RDWR | O_CREAT, without O_TRUNC or O_APPEND: "a+" would ignore positions.
    this.file = new FileSync(openSync(path, READ_WRITE_CREATE, 0o600));
    this.size = fstatSync(this.file.fd).size;
  }

  cutTo(bytes: number): void {
    if (this.size <= bytes) return;
    ftruncateSync(this.file.fd, bytes);
    this.size = bytes;
  }

  read(): Buffer {
    const buffer = Buffer.allocUnsafeSlow(fstatSync(this.file.fd).size);
    let done = 0;
    while (done < buffer.length) {
      const count = readSync(this.file.fd, buffer, done, buffer.length - done, done);
      if (count === 0) break;
      done += count;
    }
    return buffer.subarray(0, done);
  }
}

const READ_WRITE_CREATE = 0o2 | 0o100;
const zeros = new Uint8Array(GROW_BYTES);

/** A journal's two files. */
export function journalPaths(path: string): [string, string] {
  return [`${path}-0`, `${path}-1`];
}

export class Journal implements DeltaLog {
  /** A local journal never rejects an appended entry. */
  readonly unsettled = null;
  /** No other node grants inode numbers. */
  readonly inosReserved = 0;
  readonly #files: readonly [JournalFile, JournalFile];
  readonly #mark: Uint8Array;
  readonly #framing: JournalFraming;
  readonly #receipt: EntryWriter;
  #isClosed = false;
  #current: JournalFile;
  #syncedSeq = 0;
  /** Until the first clear(), the files hold an earlier process's entries. */
  #inherited = true;

  /** Opens or creates the journal's files, whose entries begin with `mark`. @throws system errors */
  constructor(path: string, mark: Uint8Array, framing: JournalFraming) {
    this.#framing = framing;
    this.#mark = mark;
    this.#receipt = new EntryWriter(mark, FRAME_HEADER_BYTES);
    const paths = journalPaths(path);
    const first = new JournalFile(paths[0]);
    this.#current = first;
    try {
      this.#files = [first, new JournalFile(paths[1])];
    } catch (error) {
      first.file.close();
      throw error;
    }
  }

  /** Bytes of entries in the current file. */
  get length(): number {
    return this.#current.length;
  }
  /** Entries up to this one survive power loss. */
  get syncedSeq(): number {
    return this.#syncedSeq;
  }
  /** True when the other file is free: rotate() can be called. */
  get canRotate(): boolean {
    return !this.#other.held;
  }

  get #other(): JournalFile {
    return this.#current === this.#files[0] ? this.#files[1] : this.#files[0];
  }

  /** Allocates space for an append of `bytes`. @throws ENOSPC */
  reserve(bytes: number): void {
    const file = this.#current;
    const end = file.length + FRAME_HEADER_BYTES + bytes;
    while (file.size < end) file.size += writeSync(file.file.fd, zeros, 0, zeros.length, file.size);
  }

  /** `lastSeq` belongs to the last of `entries`. @throws system errors; a partial write is then ignored */
  append(entries: EntryWriter, lastSeq: number): void {
    const file = this.#current;
    const bytes = entries.framed(this.#framing.key);
    try {
      for (let done = 0; done < bytes.length;) done += writeSync(file.file.fd, bytes, done, bytes.length - done, file.length + done);
    } catch (error) {
      this.#erase(file);
      throw error;
    }
    file.length += bytes.length;
    file.size = Math.max(file.size, file.length);
    file.lastSeq = lastSeq;
  }

  /** Refused deltas must not come back with a restart. */
  #erase(file: JournalFile): void {
    try {
      writeSync(file.file.fd, zeros, 0, ERASED_BYTES, file.length);
    } catch (error) {
      // The entries may then reappear. The disk is failing, so the client cannot rely on either outcome.
      discard(error);
    }
  }

  /** Resolves when all appended entries are durable. @throws the system error, and keeps throwing until the files have switched */
  async sync(): Promise<void> {
    const unsynced = this.#files.filter((file) => (file === this.#current || file.held) && file.syncedSeq < file.lastSeq);
    const seq = Math.max(this.#current.lastSeq, this.#other.held ? this.#other.lastSeq : 0);
    await Promise.all(unsynced.map((file) => this.#syncFile(file)));
    if (seq <= this.#syncedSeq) return;
    this.#syncedSeq = seq;
    if (!this.#isClosed) this.#appendReceipt();
  }

  #appendReceipt(): void {
    this.#receipt.clear();
    this.#receipt.add({ ...RECEIPT, syncedSeq: this.#syncedSeq });
    try {
      // With the file's own last number, the receipt causes no sync.
      this.append(this.#receipt, this.#current.lastSeq);
    } catch (error) {
      // The entries are durable without it.
      discard(error);
    }
  }

  async #syncFile(file: JournalFile): Promise<void> {
    const seq = file.lastSeq;
    const unsyncedBytes = file.length - file.syncedLength;
    file.syncedLength = file.length;
    await file.file.sync(unsyncedBytes > LONG_SYNC_BYTES);
    file.syncedSeq = Math.max(file.syncedSeq, seq);
  }

  /** The database holds all entries: new ones go to the other file. The old file stays as it is until release(). */
  rotate(): void {
    const next = this.#other;
    if (next.held) throw new Error("the journal's other file is still needed");
    this.#current.held = true;
    this.#begin(next);
  }

  #begin(file: JournalFile): void {
    if (file.file.failed) this.#renew(file);
    file.length = 0;
    file.syncedLength = 0;
    file.lastSeq = 0;
    file.syncedSeq = 0;
    file.held = false;
    this.#current = file;
    file.cutTo(KEEP_BYTES);
  }

  /** Empties each inherited file that has no entry after `seq`. @throws system errors */
  emptySpent(seq: number): void {
    for (const file of this.#files) if ([...this.#parse(file.read()).entries].every((entry) => entry.seq <= seq)) file.cutTo(0);
  }

  trim(): void {
    if (this.#inherited) return;
    for (const file of this.#files) file.cutTo(Math.max(GROW_BYTES, file === this.#current || file.held ? file.length : 0));
  }

  /** After a failed sync, ext4 can lose later synced writes to the same blocks. Truncating allocates new ones. */
  #renew(file: JournalFile): void {
    try {
      ftruncateSync(file.file.fd, 0);
      file.size = 0;
      file.file.forget();
    } catch (error) {
      // sync() keeps failing, and the rebuild after that calls this again.
      discard(error);
    }
  }

  /** Frees the old file: the database commit that preceded rotate() is durable. */
  release(): void {
    const old = this.#other;
    if (old.held) this.#syncedSeq = Math.max(this.#syncedSeq, old.lastSeq);
    old.held = false;
  }

  /** Frees both files: all appended entries are durable in the database. */
  clear(): void {
    this.#inherited = false;
    this.release();
    this.#begin(this.#current);
  }

  /**
   * The entries that follow `seq`, in order.
   * @throws NodeError "damaged" if synced entries are missing
   */
  entriesAfter(seq: number): JournalEntry[] {
    const { found, last, syncedSeq, receiptSeq } = this.#chainAfter(seq);
    const promised = Math.max(syncedSeq, receiptSeq);
    if (promised > last) throw new NodeError("damaged", `the journal ends at delta ${last}, but was synced up to delta ${promised}`);
    return found;
  }

  /** Accepts that the chain after `seq` has lost its end, if only receipts show that. @returns whether it did @throws system errors */
  eraseReceipts(seq: number): boolean {
    const { last, syncedSeq } = this.#chainAfter(seq);
    if (syncedSeq > last) return false;
    for (const file of this.#files) {
      const content = file.read();
      for (const frame of findFrames(content, this.#framing.key)) {
        const at = frame.byteOffset - content.byteOffset - FRAME_HEADER_BYTES;
        if (numbersAt(frame, 0)?.seq === RECEIPT.seq) writeSync(file.file.fd, zeros, 0, ERASED_BYTES, at);
      }
    }
    this.syncInherited();
    return true;
  }

  /** `syncedSeq` and `receiptSeq` tell how far the journal was synced, by its deltas' entries and by its receipts. */
  #chainAfter(seq: number): { found: JournalEntry[]; last: number; syncedSeq: number; receiptSeq: number } {
    // Refused entries, from a failed write, may follow the current ones.
    const contents = this.#inherited ? this.#files.map((file) => file.read()) : [this.#current.read().subarray(0, this.#current.length)];
    const next = new Map<number, FoundEntry>();
    let [syncedSeq, receiptSeq] = [0, 0];
    for (const content of contents) {
      const file = this.#parse(content);
      syncedSeq = Math.max(syncedSeq, file.syncedSeq);
      for (const entry of file.entries) {
        // Among entries with the same previous entry, all but the newest were refused. They may not have been overwritten.
        if ((next.get(entry.previousSeq)?.seq ?? 0) < entry.seq) next.set(entry.previousSeq, entry);
        if (entry.seq === RECEIPT.seq) receiptSeq = Math.max(receiptSeq, entry.syncedSeq);
        else syncedSeq = Math.max(syncedSeq, entry.syncedSeq);
      }
    }
    const found: JournalEntry[] = [];
    let last = seq;
    for (let entry = next.get(last); entry !== undefined && entry.seq > last; entry = next.get(last)) {
      found.push(entry.read());
      last = entry.seq;
    }
    return { found, last, syncedSeq, receiptSeq };
  }

  #parse(content: Buffer): { entries: Iterable<FoundEntry>; syncedSeq: number } {
    let { key, unframedUpTo } = this.#framing;
    if (this.#inherited && unframedUpTo !== null) {
      // The database may have lost the commit that stored the key.
      const used = firstKey(content);
      if (used === null) return readUnframed(content, this.#mark, unframedUpTo);
      key = used;
    }
    return { entries: findFrames(content, key).flatMap((frame) => consecutiveEntries(frame, this.#mark)), syncedSeq: 0 };
  }

  /** Syncs the entries that an earlier process left. @throws system errors */
  syncInherited(): void {
    for (const { file } of this.#files) fdatasyncSync(file.fd);
  }

  reserveInos(): void {}

  close(): void {
    this.#isClosed = true;
    for (const { file } of this.#files) file.close();
  }
}
