/**
 * A superset of the inode numbers that the kernel was given, in constant memory. Each bit stands for a run of numbers, and the runs double
 * in length when a number exceeds the bitmap. The bytes outlive a crash of the process, so every step of an update leaves a superset.
 */

/** The first byte is the base-2 logarithm of the run length. */
const SCALE_AT = 0;
const BITS_AT = 1;
/** With 10 million inodes in a namespace, a run has 1,024 numbers. */
export const KNOWN_INODES_BYTES = 2_048;
const RUNS = 8 * (KNOWN_INODES_BYTES - BITS_AT);

export class KnownInodes {
  readonly bytes: Uint8Array;

  /** `bytes`: KNOWN_INODES_BYTES, zeroed or from another instance. */
  constructor(bytes: Uint8Array = new Uint8Array(KNOWN_INODES_BYTES)) {
    this.bytes = bytes;
  }

  get #runLength(): number {
    return 2 ** (this.bytes[SCALE_AT] ?? 0);
  }

  add(ino: number): void {
    while (ino >= RUNS * this.#runLength) this.#doubleRuns();
    setBit(this.bytes, Math.floor(ino / this.#runLength));
  }

  #doubleRuns(): void {
    const doubled = new Uint8Array(KNOWN_INODES_BYTES);
    doubled[SCALE_AT] = (this.bytes[SCALE_AT] ?? 0) + 1;
    for (const run of runsOf(this.bytes)) setBit(doubled, run >> 1);
    for (const run of runsOf(doubled)) setBit(this.bytes, run);
    this.bytes[SCALE_AT] = doubled[SCALE_AT];
    this.bytes.set(doubled);
  }

  /** In ascending order. Numbers that are added meanwhile may be omitted. */
  *[Symbol.iterator](): Generator<number> {
    const length = this.#runLength;
    for (const run of runsOf(this.bytes)) for (let i = 0; i < length; i++) yield run * length + i;
  }
}

function setBit(bytes: Uint8Array, run: number): void {
  const at = BITS_AT + (run >> 3);
  bytes[at] = (bytes[at] ?? 0) | (1 << (run & 7));
}

function runsOf(bytes: Uint8Array): number[] {
  const runs: number[] = [];
  for (let run = 0; run < RUNS; run++) if (((bytes[BITS_AT + (run >> 3)] ?? 0) >> (run & 7)) & 1) runs.push(run);
  return runs;
}
