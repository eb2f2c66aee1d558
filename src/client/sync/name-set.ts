/** The names of a directory of any size, in 8 bytes each. It holds their hashes, so it can be wrong only by claiming to have a name. */

import type { Name } from "#client/fs/posix/vfs.ts";
import { partitionPoint } from "#common/arrays.ts";

const INITIAL_CAPACITY = 16;

export class NameSet {
  #hashes = new BigUint64Array(INITIAL_CAPACITY);
  #count = 0;
  #isSorted = true;

  add(name: Name): void {
    if (this.#count === this.#hashes.length) {
      const larger = new BigUint64Array(2 * this.#count);
      larger.set(this.#hashes);
      this.#hashes = larger;
    }
    this.#hashes[this.#count++] = Bun.hash.wyhash(name);
    this.#isSorted = false;
  }

  has(name: Name): boolean {
    return this.#hasHash(Bun.hash.wyhash(name));
  }

  isSubsetOf(other: NameSet): boolean {
    return this.#hashes.subarray(0, this.#count).every((hash) => other.#hasHash(hash));
  }

  #hasHash(hash: bigint): boolean {
    if (!this.#isSorted) this.#hashes.subarray(0, this.#count).sort();
    this.#isSorted = true;
    const at = partitionPoint(this.#count, (i) => (this.#hashes[i] as bigint) < hash);
    return at < this.#count && this.#hashes[at] === hash;
  }
}
