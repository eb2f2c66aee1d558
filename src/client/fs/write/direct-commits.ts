/** Commits O_DIRECT writes before their replies. Concurrent writes to a file share one commit, and so do the parts of one large write(2). */
import { setImmediate } from "node:timers/promises";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { FileWriter } from "./file-writer.ts";

export class DirectCommits {
  readonly #namespace: NamespaceCache;
  readonly #writer: FileWriter;
  /** Commits whose flush has not begun, so that it will include any write that is buffered now. */
  readonly #open = new Map<Inode, Promise<void>>();

  constructor(namespace: NamespaceCache, writer: FileWriter) {
    this.#namespace = namespace;
    this.#writer = writer;
  }

  /** The result of a write, once the node has it. @throws FsError */
  async after(inode: Inode, writing: number | Promise<number>): Promise<number> {
    const bytes = await writing;
    const commit = this.#open.get(inode) ?? otherParts(inode, bytes).then(() => this.#commit(inode));
    this.#open.set(inode, commit);
    await commit;
    return bytes;
  }

  async #commit(inode: Inode): Promise<void> {
    if (inode.isLocked) this.#writer.buffer.uploads.sendAhead(inode.content.active.segments);
    await inode.locked(() => {
      this.#open.delete(inode);
      return this.#writer.flushLocked(this.#namespace, inode, false);
    });
    await this.#namespace.shard.flush();
  }
}

/** Waits while more of a large write arrives, so that its chunks stay whole. Each turn of the event loop takes the kernel's queued requests. */
async function otherParts({ content }: Inode, bytes: number): Promise<void> {
  if (bytes < BLOCK_BYTES) return;
  let seenBytes: number;
  do {
    seenBytes = content.active.bytes;
    await setImmediate();
  } while (content.active.bytes >= seenBytes + BLOCK_BYTES);
}
