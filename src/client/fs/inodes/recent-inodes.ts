/** A set of inode numbers that empties itself periodically. Numbers are granted in runs, so a dataset takes about one bit for each file. */

/** Numbers in one bitmap, of 64 bytes. */
const PAGE_NUMBERS = 512;

export class RecentInodes {
  readonly #periodMs: number;
  readonly #pages = new Map<number, Uint8Array>();
  #endsAtMs = 0;

  constructor(periodMs: number) {
    this.#periodMs = periodMs;
  }

  has(number: number): boolean {
    const page = Date.now() < this.#endsAtMs ? this.#pages.get(Math.floor(number / PAGE_NUMBERS)) : undefined;
    return ((page?.[(number % PAGE_NUMBERS) >> 3] ?? 0) & (1 << (number % 8))) !== 0;
  }

  add(number: number): void {
    if (Date.now() >= this.#endsAtMs) {
      this.#pages.clear();
      this.#endsAtMs = Date.now() + this.#periodMs;
    }
    const page = this.#pages.getOrInsertComputed(Math.floor(number / PAGE_NUMBERS), () => new Uint8Array(PAGE_NUMBERS / 8));
    const at = (number % PAGE_NUMBERS) >> 3;
    page[at] = (page[at] ?? 0) | (1 << (number % 8));
  }
}
