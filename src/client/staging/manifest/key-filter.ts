/**
 * A Bloom filter of fixed size with one hash function, the key's remainder. With many datasets in a pool, it spares a lookup most of their
 * manifests. A large dataset fills it, and is always queried.
 */
import { KIB } from "#common/protocol/limits.ts";

/** 0.5 % of the lookups pass in vain for a dataset of 1,300 files, such as one class of ImageNet. */
const FILTER_BYTES = 32 * KIB;
const FILTER_BITS = FILTER_BYTES * 8;
const NO_BITS = new Uint8Array(FILTER_BYTES);

export class KeyFilter {
  readonly #bits = new Uint8Array(FILTER_BYTES);

  add(key: number): void {
    const bit = key % FILTER_BITS;
    this.#bits[bit >> 3] = (this.#bits[bit >> 3] as number) | (1 << (bit & 7));
  }

  get isEmpty(): boolean {
    return Buffer.compare(this.#bits, NO_BITS) === 0;
  }

  mayHave(key: number): boolean {
    const bit = key % FILTER_BITS;
    return ((this.#bits[bit >> 3] as number) & (1 << (bit & 7))) !== 0;
  }

  /** Compressed, because most filters are almost empty or almost full. The gzip trailer detects corruption. */
  encode(): string {
    return Bun.gzipSync(this.#bits).toBase64();
  }

  /** @throws Error if the text is corrupt */
  load(encoded: string): void {
    this.#bits.set(Bun.gunzipSync(Uint8Array.fromBase64(encoded)));
  }
}
