/** A segment that a record references before its upload, so that close() need not wait for the node's disk (../shard/write-behind.ts). */
import type { ChunkRef } from "../../crypto/chunk-seal.ts";
import type { Segment } from "../inodes/segment.ts";
import { type ChunkSource, chunkSource } from "../records/composition.ts";
import type { UnsentChunk } from "../shard/change.ts";
import type { ContentStore } from "./content-store.ts";

export class UnsentSegment implements UnsentChunk {
  readonly segment: Segment;
  readonly ref: ChunkRef;
  readonly source: ChunkSource;
  readonly #store: ContentStore;

  /** `segment` must belong to a frozen layer, so that its bytes cannot change. */
  constructor(store: ContentStore, segment: Segment) {
    this.#store = store;
    this.segment = segment;
    this.ref = store.refOf(segment);
    this.source = chunkSource(this.ref);
  }

  get blocks(): Uint8Array[] {
    return this.segment.blocks;
  }

  buffered(): void {
    this.#store.unsent.set(this.segment, this.source);
    // Its batch retries, and reports the error to its waiters.
    this.send().catch(() => undefined);
  }

  async send(): Promise<boolean> {
    const { ref } = await this.#store.upload(this.segment, this.ref.epoch);
    return this.#store.isStoredAs(ref, [this.ref.id]);
  }

  discard(): void {
    const release = (): void => this.#store.release(this.segment);
    if (this.segment.upload === null) release();
    else this.segment.upload.catch(release);
  }
}
