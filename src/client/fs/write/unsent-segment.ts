/**
 * A segment that a record references before the owner holds its chunk (../shard/write-behind.ts). So close() need not wait for the node's
 * disk, or for the owner's response to a receipt.
 */

import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { discard } from "#common/discard.ts";
import type { DirtyLayer } from "../inodes/file-content.ts";
import type { Segment } from "../inodes/segment.ts";
import { type ChunkSource, chunkSource } from "../records/composition.ts";
import type { UnsentChunk } from "../shard/change.ts";
import type { WriteBuffer } from "./write-buffer.ts";

export class UnsentSegment implements UnsentChunk {
  readonly segment: Segment;
  readonly ref: ChunkRef;
  readonly source: ChunkSource;
  readonly mayWait: boolean;
  readonly #buffer: WriteBuffer;

  /** `segment` must belong to `layer`, which is frozen, so that its bytes cannot change. */
  constructor(buffer: WriteBuffer, segment: Segment, layer: DirtyLayer) {
    // The mount no longer has the plaintext of a segment that is stored.
    this.mayWait = buffer.hasSpaceForWaiting && layer.segments.values().every(({ stored }) => stored === null);
    this.#buffer = buffer;
    this.segment = segment;
    this.ref = segment.receipt?.source.ref ?? buffer.refOf(segment);
    this.source = chunkSource(this.ref);
  }

  get blocks(): Uint8Array[] {
    return this.segment.blocks;
  }

  buffered(): void {
    this.#buffer.cache.unsent.set(this.segment, this);
    // The segment's batch retries, and reports the error to its waiters.
    this.upload().catch(discard);
  }

  upload(): Promise<unknown> {
    return this.#buffer.uploads.send(this.segment, this.ref.epoch);
  }

  hold(): Promise<ChunkSource> {
    return this.#buffer.uploads.hold(this.segment, this.ref.epoch);
  }

  async send(): Promise<boolean> {
    const { ref } = await this.hold();
    return this.#buffer.isStoredAs(ref, [this.ref.id]);
  }

  release(): void {
    const release = (): void => this.#buffer.release(this.segment);
    if (this.segment.upload === null) release();
    else this.segment.upload.finally(release).catch(discard);
  }
}
