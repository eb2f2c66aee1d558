/** Connects a namespace's write-behind queue to the rebase, and applies the outcome to the mount's caches. */

import { discard } from "#common/discard.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { CrashJournal } from "../journal/journal.ts";
import type { Losses } from "../journal/losses.ts";
import type { BufferedWrite } from "../journal/past.ts";
import type { Caller } from "../posix/vfs.ts";
import type { Batch } from "../shard/batch.ts";
import type { BatchRebaser, RebaseLink } from "../shard/batch-rebaser.ts";
import type { RebaseOutcome } from "../shard/rebase-outcome.ts";
import type { FileWriter } from "../write/file-writer.ts";
import { Rebase, type RebaseTools } from "./rebase.ts";

export interface RebaserTools extends Omit<RebaseTools, "nextNumber" | "hasBufferedWrites" | "buffer"> {
  readonly journal: CrashJournal | null;
  readonly writer: FileWriter;
  readonly losses: Losses;
}

const MOUNT_ITSELF: Caller = { uid: 0, gid: 0, pid: process.pid, umask: 0, onInterrupt: () => undefined };

export class NamespaceRebaser implements BatchRebaser {
  readonly #namespace: NamespaceCache;
  readonly #tools: RebaserTools;
  /** The latest copy of each file whose buffered writes are being saved. */
  readonly #copies = new Map<number, number>();

  constructor(namespace: NamespaceCache, tools: RebaserTools) {
    this.#namespace = namespace;
    this.#tools = tools;
  }

  async rebase(batch: Batch, refusal: unknown, link: RebaseLink): Promise<RebaseOutcome> {
    const nextNumber = async (): Promise<number> => await this.#namespace.nextNumber();
    let buffered: ReadonlyMap<number, unknown> | null = null;
    const hasBufferedWrites = (number: number): boolean => {
      buffered ??= this.#bufferedWrites();
      return buffered.has(number);
    };
    try {
      return await new Rebase({ ...this.#tools, buffer: this.#tools.writer.buffer, nextNumber, hasBufferedWrites }, batch, link).run(
        refusal,
      );
    } catch (error) {
      const fields = { namespace: this.#namespace.shard.name, count: batch.change.numbers.size, err: error };
      this.#tools.log.error(fields, "acknowledged changes are lost: the storage node refused both the changes and a recovered copy");
      throw error;
    }
  }

  rebased(batch: Batch, { touched, merged, surviving, dropped, copies, affected, recovered, discarded }: RebaseOutcome): void {
    const namespace = this.#namespace;
    const inos = affected.map((number) => namespace.mountIno(number));
    this.#tools.losses.add({ inos, recovered, discarded, isUnreported: recovered + discarded > 0 });
    for (const number of surviving) namespace.peek(number)?.markLinked();
    const numbers = [...new Set([...batch.change.numbers, ...touched])];
    for (const number of numbers) {
      const inode = namespace.peek(number);
      if (inode?.isGone === false) inode.rebased(namespace.shard.lastSeq);
    }
    if (copies.length > 0) this.#saveBuffered(copies);
    for (const number of dropped) this.#fence(number);
    for (const [number] of merged) namespace.drop(number);
    namespace.leases.recall(numbers).catch(discard);
  }

  /** The buffered writes, by inode number. The journal has them both in a live mount and during replay. */
  #bufferedWrites(): Map<number, readonly BufferedWrite[]> {
    const files = this.#tools.journal?.read().get(this.#namespace.shard.name)?.bufferedFiles() ?? [];
    return new Map(Array.from(files, ({ number, writes }) => [number, writes]));
  }

  /** Applies each file's buffered writes to its recovered copy. */
  #saveBuffered(copies: RebaseOutcome["copies"]): void {
    const { losses, log } = this.#tools;
    const buffered = this.#bufferedWrites();
    for (const [original, copy] of copies) {
      const writes = (buffered.get(original) ?? []).map((write) => ({ ...write, data: new Uint8Array(write.data) }));
      if (writes.length > 0 || this.#copies.has(original)) this.#copies.set(original, copy);
      if (writes.length === 0) continue;
      const saving = this.#writeToCopy(original, writes).catch((error) =>
        log.error({ inode: original, err: error }, "the recovered copy of an open file lacks its last writes"),
      );
      losses.whileSaving(saving);
    }
  }

  async #writeToCopy(original: number, writes: readonly BufferedWrite[]): Promise<void> {
    const namespace = this.#namespace;
    const { writer } = this.#tools;
    try {
      // The next batch may save a later copy.
      await namespace.shard.batches?.flush();
      const number = this.#copies.get(original);
      if (number === undefined) return;
      const copy = await namespace.fetch(number);
      for (const { offset, data } of writes) await writer.write(namespace, copy, MOUNT_ITSELF, offset, data, false);
      await writer.flush(namespace, copy, false);
    } finally {
      this.#copies.delete(original);
      // Zero the plaintext: no wipe covers this buffer.
      for (const { data } of writes) data.fill(0);
    }
  }

  /**
   * Fences a file whose buffered writes build on content that it does not have. They would land after a gap of zeros, or in another mount's
   * data.
   */
  #fence(number: number): void {
    this.#namespace.journal?.discarded(number);
    const inode = this.#namespace.peek(number);
    if (inode === undefined) return;
    inode.fenceWrites();
    if (!inode.isLocked) this.#discardBuffers(inode);
    else void inode.locked(async () => this.#discardBuffers(inode));
  }

  #discardBuffers(inode: Inode): void {
    // The file was reopened meanwhile, which has discarded its buffered writes.
    if (!inode.isWriteLost) return;
    this.#tools.writer.discard(inode);
    inode.fenceIfOpen();
  }
}
