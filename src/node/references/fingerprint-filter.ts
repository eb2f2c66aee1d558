/**
 * A Bloom filter of chunk fingerprints (fingerprint-table.ts), with a fixed size of 1 MiB. It never denies one that was added.
 *
 * It claims one that was not added in 1 of 7 million cases with 40,000 entries, in 1 of 1,000 with 400,000, and in every second with 4
 * million. Each reset picks other hash functions, so such an error does not repeat.
 */
const INDEX_BITS = 23;
const HASHES = 4;

export class FingerprintFilter {
  readonly #words = new Uint32Array(2 ** INDEX_BITS / 32);
  readonly #seeds = crypto.getRandomValues(new Int32Array(HASHES));
  #isEmpty = true;

  add(fingerprint: number): void {
    this.#isEmpty = false;
    for (const seed of this.#seeds) {
      const bit = bitOf(fingerprint, seed);
      this.#words[bit >>> 5] = (this.#words[bit >>> 5] ?? 0) | (1 << bit);
    }
  }

  has(fingerprint: number): boolean {
    return this.#seeds.every((seed) => {
      const bit = bitOf(fingerprint, seed);
      return ((this.#words[bit >>> 5] ?? 0) & (1 << bit)) !== 0;
    });
  }

  reset(): void {
    if (!this.#isEmpty) this.#words.fill(0);
    this.#isEmpty = true;
    crypto.getRandomValues(this.#seeds);
  }
}

/** A fingerprint is a hash already, so the top bits of its product with an odd number are uniform. */
function bitOf(fingerprint: number, seed: number): number {
  return Math.imul(fingerprint, seed | 1) >>> (32 - INDEX_BITS);
}
