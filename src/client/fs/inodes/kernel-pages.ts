/** The pages that the kernel may have cached of one file. They can outlast its last close. */
import type { PagesView } from "../posix/kernel-view.ts";
import { distance, regionSpans } from "../posix/offsets.ts";
import type { ByteSpan } from "../posix/size-bounds.ts";
import { ExposedPages } from "./exposed-pages.ts";
import type { CachedFile } from "./kernel-attributes.ts";
import type { Openers } from "./openers.ts";
import { StalePages, setBase } from "./page-bases.ts";

const NO_GENERATION = -1;
/** The largest page of any supported kernel. */
const LARGEST_PAGE_BYTES = 64 * 1024;

export class KernelPages implements PagesView {
  readonly #file: CachedFile;
  readonly #openers: Openers;
  #generation = NO_GENERATION;
  #wasRead = false;
  #areUnleased = false;
  #stale: StalePages | null = null;
  #hasDroppedBase = false;
  #exposed: ExposedPages | null = null;

  constructor(file: CachedFile, openers: Openers) {
    this.#file = file;
    this.#openers = openers;
  }

  /** The file generation that the cached pages belong to, or -1 if it is unknown. */
  get generation(): number {
    return this.#generation;
  }

  /** Whether the cached pages belong to the stored generation. */
  get areCurrent(): boolean {
    return this.#generation === this.#file.stored.generation;
  }

  markCurrent(generation = this.#file.stored.generation): void {
    this.#generation = generation;
  }

  markUnknown(): void {
    this.#generation = NO_GENERATION;
  }

  get wasRead(): boolean {
    return this.#wasRead;
  }

  noteRead(): void {
    this.#wasRead = true;
  }

  /** Whether the kernel may cache pages that no recall would invalidate. */
  get areUnleased(): boolean {
    return this.#areUnleased;
  }

  markUnleased(): void {
    this.#areUnleased = true;
  }

  /** Records that the unleased pages have got a lease, or are being invalidated. */
  clearUnleased(): void {
    this.#areUnleased = false;
  }

  /** Whether a dirty page may lie over a hole. A mapping gets such a page only from a READ. */
  get mayHaveFilledHoles(): boolean {
    return this.#openers.hasBufferingWriters || (this.#wasRead && this.#openers.isMappable);
  }

  /** Whether dirty pages may be the file's only data. It must then show a block, because tar -S does not read a file without any. */
  get mayBeOnlyData(): boolean {
    return this.mayHaveFilledHoles && this.#file.stored.allocated === 0 && this.#file.size > 0;
  }

  /** The pages that a mapping could change, or null if there have been none. Only POSIX order tracks them. */
  get exposed(): ExposedPages | null {
    return this.#exposed;
  }

  get mayBeMapped(): boolean {
    return this.#exposed?.isEmpty === false;
  }

  /** Returns `exposed`, and creates it if needed. */
  trackExposed(): ExposedPages {
    this.#exposed ??= new ExposedPages();
    return this.#exposed;
  }

  /** Records that no mapping is left. The kernel has written their pages back. */
  forgetMappings(): void {
    this.#exposed = null;
    this.forgetStale();
  }

  // ---- the bases of mapped pages (page-bases.ts) ----

  /** The bases of the pages that may differ from the mount's view, or null if none does. */
  get stale(): StalePages | null {
    return this.#stale;
  }

  /** Returns `stale`, and creates it if needed. null: no mapping can dirty a page, so no base is needed. */
  trackStale(): StalePages | null {
    if (this.#openers.isMappable) this.#stale ??= new StalePages();
    return this.#stale;
  }

  forgetStale(): void {
    this.#stale = null;
  }

  /** Whether stored extents were forgotten while mapped pages may have been based on them. */
  get hasDroppedBase(): boolean {
    return this.#hasDroppedBase;
  }

  /** Records that the stored extents are being forgotten. `isDirty`: the mount may still buffer pages that were written back. */
  noteDroppedExtents(isDirty: boolean): void {
    this.#hasDroppedBase = this.#openers.isMappable || isDirty;
  }

  noteZeroedByKernel({ start: offset, end }: ByteSpan): void {
    const stale = this.trackStale();
    if (stale === null) return;
    for (const { region, start, end: stop } of regionSpans(offset, distance(offset, end, LARGEST_PAGE_BYTES)))
      setBase(stale.of(region), start, stop, null);
  }
}
