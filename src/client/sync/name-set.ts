/** The names of a directory of any size, in 8 bytes each. It holds their hashes, so it can be wrong only by claiming to have a name. */

import type { Name } from "#client/fs/posix/vfs.ts";
import { partitionPoint } from "#common/arrays.ts";

const INITIAL_CAPACITY = 16;

export class NameSet {
  #hashes = new BigUint64Array(INITIAL_CAPACITY);
  #count = 0;
  /** A view of the sorted hashes as 32-bit halves, or null while they are not sorted. */
  #halves: Uint32Array | null = null;

  add(name: Name): void {
    if (this.#count === this.#hashes.length) {
      const larger = new BigUint64Array(2 * this.#count);
      larger.set(this.#hashes);
      this.#hashes = larger;
    }
    this.#hashes[this.#count++] = Bun.hash.wyhash(name);
    this.#halves = null;
  }

  has(name: Name): boolean {
    const hash = Bun.hash.wyhash(name);
    return this.#hasHash(Number(hash >> 32n), Number(BigInt.asUintN(32, hash)));
  }

  isSubsetOf(other: NameSet): boolean {
    const halves = this.#sortedHalves();
    for (let at = 0; at < halves.length; at += 2) if (!other.#hasHash(halves[at + 1] as number, halves[at] as number)) return false;
    return true;
  }

  #hasHash(high: number, low: number): boolean {
    const halves = this.#sortedHalves();
    const compare = (i: number): number => (halves[2 * i + 1] as number) - high || (halves[2 * i] as number) - low;
    const at = partitionPoint(this.#count, (i) => compare(i) < 0);
    return at < this.#count && compare(at) === 0;
  }

  /** The low and the high half of each hash. Each read of a whole hash would allocate a bigint, about 500 bytes for one search. */
  #sortedHalves(): Uint32Array {
    this.#halves ??= new Uint32Array(this.#hashes.subarray(0, this.#count).sort().buffer, 0, 2 * this.#count);
    return this.#halves;
  }
}
