/**
 * JIT warm-up. The engine compiles a function only after some hundred calls, and every job has a fresh mount. So a new mount process first
 * serves a small workload to itself, in a scratch mount that no application sees: it creates a tree, and then lists and reads it cold.
 */
import * as k from "../../../ffi/libfuse3/kernel.ts";
import type { StagedImages } from "../../cache/images/backing-file.ts";
import { OpenFlag } from "../../fs/posix/vfs.ts";
import { FileType } from "../../fs/records/inode-record.ts";
import { KIB, ROOT_INO } from "../../protocol/limits.ts";
import { openScratchMount } from "./scratch-mount.ts";
import { SocketKernel } from "./socket-kernel.ts";

/** Enough directories for a walk to be recognized. Together the rounds take each function of a request past the compiler's threshold. */
const DIRECTORIES = 4;
const FILES = 24;
const ROUNDS = 4;
/** Every few files, one is too large to be inline. */
const INLINE_BYTES = 4 * KIB;
const CHUNKED_BYTES = 40 * KIB;
const CHUNKED_EVERY = 6;
const LISTING_BYTES = 32 * KIB;

export interface WarmUpOptions {
  /** Resolves when the next step may run. false: the warm-up must end. */
  readonly nextStep: () => Promise<boolean>;
  readonly images: StagedImages | null;
}

/** Unwinds a warm-up that must end. */
class Ended extends Error {}

/** Resolves to whether it has run to its end. */
export async function warmUp({ nextStep, images }: WarmUpOptions): Promise<boolean> {
  const pause = async (): Promise<void> => {
    if (!(await nextStep())) throw new Ended();
  };
  using opened = new DisposableStack();
  try {
    await pause();
    const { session, forget } = await openScratchMount(opened, images);
    const workload = new Workload(opened.use(new SocketKernel(session, pause)), pause);
    await workload.create();
    for (let round = 0; round < ROUNDS; round++) {
      forget();
      await workload.read(round % 2 === 1);
    }
    return true;
  } catch (error) {
    if (error instanceof Ended) return false;
    throw error;
  }
}

function bytesOf(file: number): number {
  return file % CHUNKED_EVERY === CHUNKED_EVERY - 1 ? CHUNKED_BYTES : INLINE_BYTES;
}

class Workload {
  readonly #kernel: SocketKernel;
  readonly #pause: () => Promise<void>;

  constructor(kernel: SocketKernel, pause: () => Promise<void>) {
    this.#kernel = kernel;
    this.#pause = pause;
  }

  async create(): Promise<void> {
    const kernel = this.#kernel;
    await kernel.init();
    for (let i = 0; i < DIRECTORIES; i++) {
      await kernel.call(k.FUSE_MKDIR, ROOT_INO, [k.fuse_mkdir_in.SIZE, [k.fuse_mkdir_in.mode, 0o755]], `directory-${i}`);
      const directory = kernel.replied(k.fuse_entry_out.nodeid);
      for (let file = 0; file < FILES; file++) await this.#createFile(directory, `file-${file}`, bytesOf(file));
    }
  }

  async #createFile(directory: number, name: string, bytes: number): Promise<void> {
    const kernel = this.#kernel;
    const { fuse_create_in: create, fuse_write_in: write } = k;
    await kernel.call(
      k.FUSE_CREATE,
      directory,
      [create.SIZE, [create.flags, OpenFlag.O_WRONLY], [create.mode, FileType.REGULAR | 0o644]],
      name,
    );
    const file = kernel.replied(k.fuse_entry_out.nodeid);
    const handle = kernel.replied(k.fuse_entry_out.SIZE + k.fuse_open_out.fh);
    await kernel.call(
      k.FUSE_WRITE,
      file,
      [write.SIZE, [write.fh, handle], [write.size, bytes], [write.write_flags, k.FUSE_WRITE_LOCKOWNER]],
      bytes,
    );
    await kernel.call(k.FUSE_FLUSH, file, [k.fuse_flush_in.SIZE, [k.fuse_flush_in.fh, handle]]);
    await kernel.call(k.FUSE_RELEASE, file, [k.fuse_release_in.SIZE, [k.fuse_release_in.fh, handle]]);
  }

  /** Reads every file, as an application does that knows the names, or one that `lists` them. */
  async read(lists: boolean): Promise<void> {
    if (lists) await this.#list(ROOT_INO);
    for (let i = 0; i < DIRECTORIES; i++) {
      const directory = await this.#lookup(ROOT_INO, `directory-${i}`);
      if (lists) await this.#list(directory);
      await this.#lookup(directory, "absent");
      for (let file = 0; file < FILES; file++) {
        await this.#pause();
        await this.#readFile(await this.#lookup(directory, `file-${file}`), bytesOf(file));
      }
    }
  }

  async #lookup(directory: number, name: string): Promise<number> {
    await this.#kernel.call(k.FUSE_LOOKUP, directory, [0], name);
    return this.#kernel.replied(k.fuse_entry_out.nodeid);
  }

  async #list(directory: number): Promise<void> {
    const kernel = this.#kernel;
    await kernel.call(k.FUSE_OPENDIR, directory, [k.fuse_open_in.SIZE]);
    const handle = kernel.replied(k.fuse_open_out.fh);
    await kernel.call(k.FUSE_READDIRPLUS, directory, [
      k.fuse_read_in.SIZE,
      [k.fuse_read_in.fh, handle],
      [k.fuse_read_in.size, LISTING_BYTES],
    ]);
    await kernel.call(k.FUSE_RELEASEDIR, directory, [k.fuse_release_in.SIZE, [k.fuse_release_in.fh, handle]]);
  }

  /** Once by a READ, and once as a file that the kernel has evicted, whose open fills the page cache. */
  async #readFile(file: number, bytes: number): Promise<void> {
    const kernel = this.#kernel;
    for (const needsRead of [true, false]) {
      await kernel.call(k.FUSE_OPEN, file, [k.fuse_open_in.SIZE]);
      const handle = kernel.replied(k.fuse_open_out.fh);
      if (needsRead) await kernel.call(k.FUSE_READ, file, [k.fuse_read_in.SIZE, [k.fuse_read_in.fh, handle], [k.fuse_read_in.size, bytes]]);
      else await kernel.call(k.FUSE_GETATTR, file, [k.fuse_getattr_in.SIZE]);
      await kernel.call(k.FUSE_RELEASE, file, [k.fuse_release_in.SIZE, [k.fuse_release_in.fh, handle]]);
      if (needsRead) kernel.send(k.FUSE_FORGET, file, [0]);
    }
  }
}
