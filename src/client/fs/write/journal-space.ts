/**
 * Frees journal space for writers. Concurrent writers interleave their entries, so all files are flushed together, when about half of
 * the journal is full. If the writers fill the other half meanwhile, its uploads start too, and all of the journal is in flight.
 */
import { discard } from "#common/discard.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { type DirtyLayer, STREAM_AFTER_BYTES } from "../inodes/file-content.ts";
import { Inode } from "../inodes/inode.ts";
import type { CrashJournal } from "../journal/journal.ts";
import type { Offset } from "../posix/vfs.ts";
import { Batch } from "../shard/batch.ts";
import { flushEach } from "./flush-queue.ts";

/** The poll interval while a delta in flight, rather than a file or batch, holds the journal's head. */
const REST_MS = 1;
/** Above this fill level, the files are flushed, so that later writers need not wait. */
const FULL_PART = 1 / 2;
/**
 * Above this fill level, a stream is flushed, so it commits once in this many bytes. Two such parts fit, so the writer fills the second
 * while the flush of the first waits for its newest chunk. With larger ones, writer, network and disk would take turns.
 */
const STREAM_FULL_PART = 7 / 16;
/** A stream begins a chunk when this much is free: the chunk and the entries' headers, or this part of a small journal. */
const STREAM_STEP_BYTES = CHUNK_MAX_BYTES + BLOCK_BYTES;
const STREAM_STEP_PART = 1 / 4;
/** Two flushes and their batches. A stream then stops waiting for a whole chunk's space, which smaller writers may keep taking. */
const STREAM_WAITS_MAX = 4;

/** Starts the uploads of a layer whose flush waits for the one before it. */
type SendAhead = (layer: Readonly<DirtyLayer>) => void;

export class JournalSpace {
  readonly #journal: CrashJournal | null;
  readonly #sendAhead: SendAhead;
  readonly #flush: (inode: Inode) => Promise<void> | null;
  #relief: Promise<void> | null = null;
  /** Bytes that were written during the running relief are being uploaded already. */
  #hasSentAhead = false;

  /** A null `journal` always has space. `flush` returns null for a clean inode. */
  constructor(journal: CrashJournal | null, sendAhead: SendAhead, flush: (inode: Inode) => Promise<void> | null) {
    this.#journal = journal;
    this.#sendAhead = sendAhead;
    this.#flush = flush;
  }

  /** Whether a write may proceed. A stream waits, and is flushed, only between two chunks, so that they stay whole. */
  admits(inode: Inode, offset: Offset, bytes: number): boolean {
    const journal = this.#journal;
    if (journal === null) return true;
    const isStream = bytes >= BLOCK_BYTES && typeof offset === "number" && offset >= STREAM_AFTER_BYTES && offset === inode.size;
    if (isStream && (offset + bytes - 1) % CHUNK_MAX_BYTES >= bytes) return journal.hasSpaceFor(bytes);
    const fullBytes = journal.capacityBytes * (isStream ? STREAM_FULL_PART : FULL_PART);
    const hasSpace = journal.hasSpaceFor(
      isStream ? Math.max(bytes, Math.min(STREAM_STEP_BYTES, journal.capacityBytes * STREAM_STEP_PART)) : bytes,
    );
    if (this.#relief === null && journal.exceeds(fullBytes)) this.#relieve().catch(discard);
    return hasSpace;
  }

  /** Whether a write fits. */
  hasSpaceFor(bytes: number): boolean {
    return this.#journal?.hasSpaceFor(bytes) ?? true;
  }

  /** Resolves once a write fits. Throws if the oldest holder cannot be flushed. */
  async wait(inode: Inode, offset: Offset, bytes: number): Promise<void> {
    for (let waits = 0; waits < STREAM_WAITS_MAX && !this.admits(inode, offset, bytes); waits++) await this.#stall();
    while (!this.hasSpaceFor(bytes)) await this.#stall();
  }

  /** A writer waits for one relief. */
  #stall(): Promise<void> {
    if (this.#relief !== null && !this.#hasSentAhead) {
      this.#hasSentAhead = true;
      for (const { content } of this.#files) this.#sendAhead(content.active);
    }
    return this.#relieve();
  }

  get #files(): Inode[] {
    return this.#journal?.holders.filter((holder) => holder instanceof Inode) ?? [];
  }

  /** Concurrent callers share the work. */
  #relieve(): Promise<void> {
    this.#relief ??= this.#freeHead().finally(() => {
      this.#relief = null;
      if (!this.#hasSentAhead) return;
      this.#hasSentAhead = false;
      // Commit those bytes before the writers add others, whose upload would take another round trip.
      this.#relieve().catch(discard);
    });
    return this.#relief;
  }

  async #freeHead(): Promise<void> {
    const oldest = this.#journal?.oldest;
    if (oldest instanceof Batch) return await oldest.flush();
    if (!(oldest instanceof Inode)) return await Bun.sleep(REST_MS);
    // Only the oldest file's failure concerns the waiting writers. Those of the other files are reported to their own writers.
    const flush = async (inode: Inode): Promise<void> => {
      if (inode === oldest) await (this.#flush(inode) ?? Bun.sleep(REST_MS));
      else if (!inode.isLocked) await this.#flush(inode)?.catch(discard);
    };
    await flushEach([oldest, ...this.#files.filter((inode) => inode !== oldest)], flush);
  }

  /** See CrashJournal. */
  hold(inode: Inode, position: number): void {
    this.#journal?.hold(inode, position);
  }

  release(inode: Inode): void {
    this.#journal?.release(inode);
  }
}
