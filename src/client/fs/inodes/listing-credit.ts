/**
 * Limits the entries that lookups list in the hope of further lookups. Over a dataset that exceeds the inode cache, most of them would be
 * evicted before their use. Each miss then costs one lookup instead of a listing.
 */

/** The most credit: as many entries as a mount caches inodes. */
const CREDIT_MAX_ENTRIES = 65_536;
/** Listings continue for as long as half of their entries are used. */
const ENTRIES_FOR_HIT = 2;
/** Unused entries then add about 2% to the traffic of 4 KiB files, and a later walk still gets its first listing. */
const ENTRIES_FOR_MISS = 1 / 4;

export class ListingCredit {
  #entries = CREDIT_MAX_ENTRIES;

  /** Records a lookup. `isHit`: it needed no request. */
  lookedUp(isHit: boolean): void {
    this.#entries = Math.min(this.#entries + (isHit ? ENTRIES_FOR_HIT : ENTRIES_FOR_MISS), CREDIT_MAX_ENTRIES);
  }

  take(entries: number): boolean {
    if (entries > this.#entries) return false;
    this.#entries -= entries;
    return true;
  }
}
