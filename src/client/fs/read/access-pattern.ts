/** Classifies each read once. Prefetching and L1's eviction act on the result, and make no guess of their own. */
import { BLOCK_BYTES, CHUNK_MAX_BYTES, KIB, MIB } from "#common/protocol/limits.ts";
import { addOffset, distance } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { ReadDensity } from "./read-density.ts";
import { Stride } from "./stride.ts";

export type Access =
  /** Nothing is prefetched. */
  | "random"
  /** It continues the handle's earlier reads. The next bytes are prefetched, and L1 does not keep a file that exceeds it. */
  | "stream"
  /** It skips as many bytes as the earlier reads did. The next records are prefetched, without the gaps. */
  | "stride"
  /** It starts a small file. Applications that read one (data loaders, tar, compilers) read most others in its directory. */
  | "directoryPass";

/** A larger file's transfer takes longer than its round trip, so its siblings gain little from prefetching. */
export const SMALL_FILE_MAX_BYTES = 512 * KIB;
/** The kernel sends a sequential reader's requests in parallel, so they arrive somewhat out of order. */
const REORDER_BYTES = 2 * MIB;
/** Smaller O_DIRECT reads are those of databases, and start no stream. */
const DIRECT_STREAM_READ_BYTES = 256 * KIB;

/** A handle's density is taken over this many bytes, so that reads which are out of order barely lower it. */
const HANDLE_REACH_BYTES = 4 * REORDER_BYTES;
/** Threads or ranks with handles of their own drift apart. Up to the default read-ahead window, they still use each other's blocks. */
const FILE_REACH_BYTES = 64 * MIB;

/** Equal steps that make a stride. Fewer also occur by chance. */
const STRIDE_STEPS_MIN = 4;

/** Its identity tells files apart. */
interface ReadFile {
  readonly size: Offset;
}

/** The strides of all handles of a file. Together they can be a stream. */
const strides = new WeakMap<ReadFile, ReadDensity>();

/** The reads of one file handle. */
export class AccessPattern {
  /** O_DIRECT: the reads bypass the caches. */
  readonly isDirect: boolean;
  readonly stride = new Stride();
  /** Where the next sequential read would begin. */
  #expected: Offset = 0;
  /** Each read is near the one before: a stream, or a stride. */
  #isRun = false;
  readonly #density = new ReadDensity(HANDLE_REACH_BYTES);
  /** With O_DIRECT: the bytes of the latest large, adjacent reads. They form a stream once they exceed a chunk. */
  #directRunBytes = 0;

  constructor(isDirect: boolean) {
    this.isDirect = isDirect;
  }

  /** Records a read of `size` bytes at `offset`. */
  classify(offset: Offset, size: number, file: ReadFile): Access {
    const expected = this.#expected;
    const end = addOffset(offset, size);
    if (this.isDirect) this.#directRunBytes = size < DIRECT_STREAM_READ_BYTES ? 0 : size + (offset === expected ? this.#directRunBytes : 0);
    const isNear = distance(expected, offset, REORDER_BYTES) + distance(offset, expected, REORDER_BYTES) < REORDER_BYTES;
    this.#isRun = isNear && (this.#isRun || !this.isDirect || this.#directRunBytes > CHUNK_MAX_BYTES);
    if (!this.#isRun || end > expected) this.#expected = end;
    // The bytes that a seek skips must not delay the stream that follows it.
    if (!isNear && offset > expected) this.#density.reset();
    // A gap of less than a block is fetched anyway, so it counts as read.
    const gap = distance(expected, offset, BLOCK_BYTES);
    const isDense = this.#addRead(file, Number(offset) - (gap < BLOCK_BYTES ? gap : 0), Number(end));
    this.stride.add(Number(offset), Number(end));
    if (offset === 0 && file.size <= SMALL_FILE_MAX_BYTES && !this.isDirect) return "directoryPass";
    // A first read is always dense, so it must begin the file.
    if (this.#isRun && isDense && (expected > 0 || gap < BLOCK_BYTES)) return "stream";
    return this.stride.steps >= STRIDE_STEPS_MIN && !this.isDirect ? "stride" : "random";
  }

  /** Returns whether the reads around it are dense. */
  #addRead(file: ReadFile, start: number, end: number): boolean {
    if (this.#density.add(start, end)) return true;
    const together = strides.get(file) ?? new ReadDensity(FILE_REACH_BYTES);
    strides.set(file, together);
    // A single read is always dense.
    return together.add(start, end) && together.readBytes > end - start;
  }
}
