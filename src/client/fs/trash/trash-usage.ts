/** Counts the space that a namespace's trash takes. */
import { FileType } from "../records/inode-record.ts";
import type { FileRef } from "../shard/loaded.ts";
import { daysIn, entriesOf, type Listable } from "./trash-directories.ts";

/** The sum of a bucket, for one value of its bump counter. */
interface Counted {
  readonly bumps: number;
  readonly bytes: number;
}

export class TrashUsage {
  readonly #namespace: Listable;
  readonly #findTrash: () => Promise<FileRef | null>;
  /** The buckets' sums from the last count, by inode number, so that the next one reads only the buckets that have changed. */
  #buckets = new Map<number, Counted>();
  #counting: Promise<number> | null = null;

  constructor(namespace: Listable, findTrash: () => Promise<FileRef | null>) {
    this.#findTrash = findTrash;
    this.#namespace = namespace;
  }

  /** The content of the files, without holes and before deduplication. Concurrent callers share one count. */
  bytes(): Promise<number> {
    this.#counting ??= this.#count().finally(() => {
      this.#counting = null;
    });
    return this.#counting;
  }

  async #count(): Promise<number> {
    const buckets = new Map<number, Counted>();
    let bytes = 0;
    for (const day of await daysIn(this.#namespace, await this.#findTrash())) bytes += await this.#sum(day, buckets);
    this.#buckets = buckets;
    return bytes;
  }

  async #sum(directory: FileRef, buckets: Map<number, Counted>): Promise<number> {
    let sum = 0;
    for await (const { dentry, inode } of entriesOf(this.#namespace, directory)) {
      if (dentry.type !== FileType.DIRECTORY) {
        sum += Number(inode?.attributes.allocated ?? 0);
        continue;
      }
      const bumps = inode?.counters?.links === 0 ? inode.counters.bumps : null;
      const known = this.#buckets.get(dentry.number);
      const bytes = known?.bumps === bumps ? known.bytes : await this.#sum(dentry, buckets);
      if (bumps !== null) buckets.set(dentry.number, { bumps, bytes });
      sum += bytes;
    }
    return sum;
  }
}
