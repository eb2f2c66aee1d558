/** Prefetches the chunks of small files whose records siblings.ts has fetched: images, sound clips, Python modules. */
import type { BlockFetcher } from "../read/fetch.ts";
import type { ChunkSource } from "../records/composition.ts";
import type { PrefetchBudget } from "./budget.ts";
import { LIMITS } from "./limits.ts";

/** Finds the chunk of a file. null: the file was read or has changed since it was offered. */
type ChunkOf<File> = (file: File) => ChunkSource | null;

export class SiblingChunks<File extends object> {
  readonly #fetcher: BlockFetcher;
  readonly #budget: PrefetchBudget;
  /** The latest last: its directory is the most likely to be in use. */
  readonly #waiting: { readonly file: File; readonly chunkOf: ChunkOf<File> }[] = [];
  #isFetching = false;

  constructor(fetcher: BlockFetcher, budget: PrefetchBudget) {
    this.#fetcher = fetcher;
    this.#budget = budget;
  }

  /** Adds files that may be prefetched, in this order. */
  offer(files: readonly File[], chunkOf: ChunkOf<File>): void {
    if (!this.#fetcher.caches) return;
    for (const file of files.toReversed()) this.#waiting.push({ file, chunkOf });
    const { waitingFilesMax } = LIMITS.siblings;
    if (this.#waiting.length > waitingFilesMax) this.#waiting.splice(0, waitingFilesMax / 2);
    this.#start();
  }

  /** Records a read of the start of a file that has `bytes` in a chunk. */
  onRead(file: File, bytes: number): void {
    this.#budget.chunkRead(file, bytes);
    this.#start();
  }

  get #mayFetch(): boolean {
    return this.#waiting.length > 0 && this.#budget.hasSpaceForChunk;
  }

  #start(): void {
    if (this.#isFetching || !this.#mayFetch) return;
    this.#isFetching = true;
    // After the reply to the current request.
    setImmediate(() => void this.#fetchBatch());
  }

  async #fetchBatch(): Promise<void> {
    const fetches: Promise<void>[] = [];
    while (fetches.length < LIMITS.siblings.chunksAtOnce && this.#mayFetch) {
      const next = this.#waiting.pop();
      const chunk = next?.chunkOf(next.file) ?? null;
      if (next !== undefined && chunk !== null && this.#budget.addChunk(next.file, chunk))
        fetches.push(this.#fetcher.prefetch(chunk, 0, chunk.ref.bytes, false));
    }
    await Promise.all(fetches);
    this.#isFetching = false;
    this.#start();
  }
}
