/** What the kernel knows of one file: the generation of its cached pages, and its size. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { addOffset, maxOffset, minOffset } from "../posix/offsets.ts";
import { type Attr, after, type Caller, copyAttr, type KernelCache, type Offset, type ReadResult } from "../posix/vfs.ts";
import type { InodeAttributes } from "../records/inode-record.ts";
import { KernelSize } from "./kernel-size.ts";
import { CallsInKernel, ZeroedPages } from "./zeroed-pages.ts";

const NO_GENERATION = -1;

/** Implemented by Inode. */
interface CachedFile extends Attr {
  readonly stored: InodeAttributes;
  readonly openCount: number;
  readonly content: { readonly readerCount: number };
}

type Access = Pick<Attr, "mode" | "uid" | "gid">;

/** Of a file whose size has changed without the kernel. */
interface Lag {
  readonly size: KernelSize;
  readonly zeroed: ZeroedPages;
  /** As in the last reply to a stat or a check of permissions. */
  access: Access;
}

export class KernelFile {
  /** It may cache pages that no recall would invalidate. */
  hasUnleasedPages = false;
  readonly #file: CachedFile;
  #generation = NO_GENERATION;
  #lag: Lag | null = null;
  /** The end of other mounts' buffered writes, as of the last glimpse. */
  #glimpsedSize: Offset = 0;
  #truncates = 0;
  #knownCalls: CallsInKernel | null = null;

  constructor(file: CachedFile) {
    this.#file = file;
  }

  // ---- pages ----

  /** That of the cached pages; -1: none known. */
  get generation(): number {
    return this.#generation;
  }

  /** The cached pages belong to the stored generation. */
  get arePagesCurrent(): boolean {
    return this.#generation === this.#file.stored.generation;
  }

  pagesMatch(generation = this.#file.stored.generation): void {
    this.#generation = generation;
  }

  pagesUnknown(): void {
    this.#generation = NO_GENERATION;
  }

  /** All pages that were read so far are being invalidated. */
  pagesDropped(): void {
    this.#lag?.zeroed.invalidated();
  }

  /** Only then can the kernel zero bytes: see ZeroedPages. */
  get hasWriters(): boolean {
    const { openCount } = this.#file;
    return openCount > 0 && openCount > this.#file.content.readerCount;
  }

  get #calls(): CallsInKernel {
    this.#knownCalls ??= new CallsInKernel();
    return this.#knownCalls;
  }

  /** Runs a READ that fills pages. */
  read(
    kernel: KernelCache | null,
    { pid }: Caller,
    offset: Offset,
    size: number,
    read: () => MaybePromise<ReadResult>,
  ): MaybePromise<ReadResult> {
    const attempt = this.#lag?.zeroed.attempt ?? null;
    const reading = attempt === null ? read() : (kernel?.whileReadWaits?.(this.#file.ino, offset, size, attempt) ?? attempt).then(read);
    const noted = after(reading, (result) => {
      this.#lag?.zeroed.read(
        addOffset(
          offset,
          result.pieces.reduce((sum, { length }) => sum + length, 0),
        ),
      );
      return result;
    });
    if (!this.hasWriters) return noted;
    this.#calls.usedBy(pid);
    return noted instanceof Promise ? this.#calls.whileReading(Number(offset) + size, noted) : noted;
  }

  /** The result of a write(2), once it may have its reply. */
  write(kernel: KernelCache | null, { pid }: Caller, offset: Offset, written: MaybePromise<number>): MaybePromise<number> {
    if (this.#lag === null && typeof written === "number") return written;
    const calls = this.#calls;
    calls.usedBy(pid);
    const repaired = after(written, (bytes) => this.extended(kernel, offset, addOffset(offset, bytes))?.then(() => bytes) ?? bytes);
    if (typeof repaired === "number" && this.#lag?.size.raising === undefined) return repaired;
    calls.writeBegins();
    return Promise.resolve(repaired).finally(async () => {
      await this.#lag?.size.raising;
      // Later raises no longer count on this write, but one may have begun to.
      calls.writes--;
      await this.#lag?.zeroed.behindWrite;
    });
  }

  /** For a write or fallocate that has been applied: invalidates the pages that the kernel may have zeroed for it. undefined: there are none. */
  extended(kernel: KernelCache | null, holeEnd: Offset, end: Offset): Promise<void> | undefined {
    this.#lag?.size.written(end);
    const zeroed = this.#lag?.zeroed.extend(holeEnd, end) ?? null;
    if (zeroed === null) return undefined;
    this.pagesUnknown();
    return kernel?.invalidateRange(this.#file.ino, zeroed.start, zeroed.end);
  }

  // ---- size ----

  /** False: every change of the size went through the kernel. */
  get mayLag(): boolean {
    return this.#lag !== null;
  }

  /** How often this mount has truncated the file. */
  get truncates(): number {
    return this.#truncates;
  }

  /** The attributes for any reply. A size below the glimpsed one would make the kernel cut the file under a concurrent read. */
  get shown(): Attr {
    return this.#withSize(this.#file);
  }

  #withSize(attr: Attr): Attr {
    const size = maxOffset(this.#file.size, this.#glimpsedSize);
    return size === attr.size ? attr : { ...copyAttr(attr), size };
  }

  #startLag(knownSize: Offset): Lag {
    const { stored, size, openCount } = this.#file;
    // Even a flushed write may not have its reply yet.
    return { size: new KernelSize(openCount > 0 ? 0 : knownSize, size), zeroed: new ZeroedPages(knownSize), access: stored };
  }

  #mayBe(size: Offset): void {
    this.#lag?.size.mayBe(size);
    this.#lag?.zeroed.mayBe(size);
  }

  /** The kernel may still have the inode from before an eviction or a handover, with any size. */
  sizeUnknown(): void {
    this.#lag = this.#startLag(0);
  }

  /** Call it before another mount's version replaces the stored attributes. */
  changedElsewhere(next: InodeAttributes): void {
    const { stored, size, openCount } = this.#file;
    if (next.size !== stored.size || (openCount > 0 && next.generation !== stored.generation)) this.#lag ??= this.#startLag(stored.size);
    for (const own of [size, next.size]) this.#mayBe(maxOffset(own, this.#glimpsedSize));
  }

  /** The inode was fetched with a lease, so no other mount buffers a write. */
  leased(): void {
    this.hasUnleasedPages = false;
    this.glimpsed(0);
  }

  /** `end`: that of other mounts' buffered writes. */
  glimpsed(end: Offset): void {
    if (end === 0 && this.#glimpsedSize === 0) return;
    this.#lag ??= this.#startLag(this.#file.stored.size);
    this.#glimpsedSize = end;
    this.#mayBe(maxOffset(this.#file.size, end));
  }

  /** This mount has truncated the file. Resolves when the former size can no longer reach the kernel. */
  async truncated(size: Offset): Promise<void> {
    this.#truncates++;
    this.#glimpsedSize = 0;
    this.#mayBe(size);
    await this.#lag?.size.raising;
    this.#lag?.size.set(size);
  }

  /** The attributes for a reply whose size the kernel takes even if it has learned a newer one meanwhile, such as that to a SETATTR. */
  imposed(): Attr {
    const { shown } = this;
    this.#lag?.size.set(shown.size);
    return shown;
  }

  /** Before the reply to a GETATTR: see KernelSize. `isForIo`: it is that of a read or a seek. */
  beforeAttributes(kernel: KernelCache | null, seen: Attr, isForIo: boolean): MaybePromise<Attr> {
    const lag = this.#lag;
    if (lag === null) return seen;
    const current = (): Attr => this.#withSize(seen);
    if (kernel === null) return current();
    const { size, mode, uid, gid } = current();
    const isOpen = this.#file.openCount > 0;
    // A raise makes the kernel ignore the reply, and it would check permissions against the former mode.
    const mayRaise = isOpen && (isForIo || (mode === lag.access.mode && uid === lag.access.uid && gid === lag.access.gid));
    if (!isForIo) lag.access = { mode, uid, gid };
    const raise = (): MaybePromise<Attr> => {
      const send = (known: Offset) =>
        this.hasWriters ? lag.zeroed.raise(kernel, this.#calls, known, current) : kernel.raiseSize?.(current());
      if (!mayRaise) return current();
      const raised = current().size;
      // The reply itself must not raise it further.
      const reply = (): Attr => ({ ...copyAttr(seen), size: minOffset(raised, current().size) });
      return lag.size.raiseTo(raised, send)?.then(reply) ?? reply();
    };
    if (!isOpen) lag.size.lowered(size);
    if (!lag.size.mayExceed(size)) return raise();
    // If only the reply can lower the size, a raise would spoil it.
    return this.#lower(kernel, lag.size, current).then((canLower) => (canLower ? raise() : current()));
  }

  async #lower(kernel: KernelCache, bounds: KernelSize, current: () => Attr): Promise<boolean> {
    await bounds.raising;
    const { size } = current();
    const outcome = (await kernel.lowerSize?.(current)) ?? "unable";
    // After a change meanwhile, the kernel may have any size that the file has had.
    if (outcome !== "raced" && current().size === size) bounds.lowered(size);
    return outcome !== "unable";
  }
}
