import type { Attr, FillEntry, Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { fuse_dirent, fuse_direntplus, fuse_entry_out } from "#ffi/libfuse3/kernel.ts";
import type { KernelNames } from "../invalidate/dentry-tracker.ts";
import type { PageCache } from "../invalidate/page-cache.ts";
import { storeU64 } from "../wire/attributes.ts";
import { endTimeout, putEntry, type ReplySettings } from "../wire/replies.ts";
import { listedAfterMove } from "./move-progress.ts";

/** Limit of one READDIR reply. A kernel that asks for more sends another request. */
const BUFFER_BYTES = 64 * 1024;
/** The file type is the top four bits of the mode's sixteen; struct dirent has it without the zeros below (DT_DIR = S_IFDIR >> 12). */
const TYPE_SHIFT = 12;

/** Directory entries as the kernel reads them: struct fuse_dirent or fuse_direntplus, each aligned to 8 bytes. */
export class DirectoryBuffer {
  readonly memory = new MappedMemory(BUFFER_BYTES);
  readonly #words = new Uint32Array(this.memory.view.buffer);
  readonly #settings: ReplySettings;
  readonly #names: KernelNames;
  readonly #pages: PageCache;
  /** The directories whose attributes are in the buffer. */
  readonly #subdirectories: number[] = [];
  /** All inodes whose attributes are in the buffer. */
  #inos: number[] = [];
  #directory = 0;
  #endingCount = 0;
  #capacity = 0;
  #used = 0;
  #plus = false;
  #isBrief = false;

  constructor(settings: ReplySettings, names: KernelNames, pages: PageCache) {
    this.#settings = settings;
    this.#names = names;
    this.#pages = pages;
  }

  /** Resets the buffer for a READDIR or, with `plus`, a READDIRPLUS of `size` bytes. `isBrief`: see DentryCaching. */
  start(directory: number, size: number, plus: boolean, isBrief: boolean): void {
    this.#directory = directory;
    this.#endingCount = this.#names.endingCount;
    this.#capacity = Math.min(size, BUFFER_BYTES);
    this.#used = 0;
    this.#subdirectories.length = 0;
    this.#inos = [];
    this.#plus = plus;
    this.#isBrief = isBrief;
  }

  /** Bytes filled. */
  get used(): number {
    return this.#used;
  }

  readonly fill: FillEntry = (name: Name, ino: number, type: number, cookie: number, attr: Attr | null, isHeld = true): boolean => {
    const { bytes } = this.memory;
    const words = this.#words;
    const start = this.#used;
    const dirent = this.#plus ? start + fuse_direntplus.dirent : start;
    const end = (dirent + fuse_dirent.name + name.length + 7) & ~7;
    if (end > this.#capacity) return false;
    if (this.#plus) {
      // A zero node id means "no attributes given" here; for "." and ".." the kernel must not be given any.
      if (attr === null || name === "." || name === ".." || this.#pages.mayBeStale(ino)) bytes.fill(0, start, start + fuse_entry_out.SIZE);
      else {
        const caching = isHeld && this.#names.given(this.#directory, name, ino, this.#isBrief);
        putEntry(words, start, attr, this.#settings, caching);
        this.#inos.push(ino);
        if ((attr.mode & FileType.MASK) === FileType.DIRECTORY) this.#subdirectories.push(ino);
        listedAfterMove(attr.movedFrom);
      }
    }
    storeU64(words, dirent + fuse_dirent.ino, this.#settings.owner.shownIno?.(ino) ?? ino);
    storeU64(words, dirent + fuse_dirent.off, cookie);
    words[(dirent + fuse_dirent.namelen) >>> 2] = name.length;
    words[(dirent + fuse_dirent.type) >>> 2] = type >>> TYPE_SHIFT;
    // The name is padded to 8 bytes. The padding is copied to the kernel, and must not leak an earlier reply.
    words[(end >>> 2) - 1] = 0;
    words[(end >>> 2) - 2] = 0;
    bytes.write(name, dirent + fuse_dirent.name, "latin1");
    this.#used = end;
    return true;
  };

  /** Call it just before the reply to the thread `pid`. Disables dentry caching if any dentries were expired while the buffer was filled. */
  finish(pid: number): void {
    if (!this.#plus) return;
    this.#names.lastEntries.noteListing(pid, this.#directory, this.#inos);
    for (const ino of this.#subdirectories) this.#names.lateAttributes?.given(ino, pid);
    if (this.#endingCount === this.#names.endingCount) return;
    for (let at = 0; at < this.#used;) {
      endTimeout(this.#words, at);
      const nameLength = this.#words[(at + fuse_direntplus.dirent + fuse_dirent.namelen) >>> 2] ?? 0;
      at = (at + fuse_direntplus.dirent + fuse_dirent.name + nameLength + 7) & ~7;
    }
  }
}

/** A free list of buffers. It grows to the peak number of concurrent readdir calls. */
export class DirectoryBufferPool {
  readonly #settings: ReplySettings;
  readonly #names: KernelNames;
  readonly #pages: PageCache;
  readonly #free: DirectoryBuffer[] = [];

  constructor(settings: ReplySettings, names: KernelNames, pages: PageCache) {
    this.#settings = settings;
    this.#names = names;
    this.#pages = pages;
  }

  take(directory: number, size: number, plus: boolean, isBrief: boolean): DirectoryBuffer {
    const buffer = this.#free.pop() ?? new DirectoryBuffer(this.#settings, this.#names, this.#pages);
    buffer.start(directory, size, plus, isBrief);
    return buffer;
  }

  giveBack(buffer: DirectoryBuffer): void {
    this.#free.push(buffer);
  }

  close(): void {
    for (const buffer of this.#free.splice(0)) buffer.memory.close();
  }
}
