/** The files that have reservations. Nothing tells a mount that another one has deleted a closed file, so it checks them now and then. */
import { discard } from "#common/discard.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";

/** The pause between rounds of checks, and so the first pause of each file. */
const PAUSE_MIN_MS = 10_000;
/** A file's pause doubles up to this, so that files which stay cost an idle mount few requests. */
const PAUSE_MAX_MS = 300_000;

interface ReservedFile {
  readonly namespace: NamespaceCache;
  checkAtMs: number;
  pauseMs: number;
}

export class ReservedFiles {
  readonly #files = new Map<Inode, ReservedFile>();
  readonly #release: (inode: Inode) => void;
  #roundAtMs = 0;
  #isChecking = false;

  /** `release` ends the whole reservation of a file. */
  constructor(release: (inode: Inode) => void) {
    this.#release = release;
  }

  add(namespace: NamespaceCache, inode: Inode): void {
    this.#files.set(inode, { namespace, checkAtMs: 0, pauseMs: PAUSE_MIN_MS });
  }

  delete(inode: Inode): void {
    this.#files.delete(inode);
  }

  namespaceOf(inode: Inode): NamespaceCache | undefined {
    return this.#files.get(inode)?.namespace;
  }

  /** Checks the files that are due, one at a time, and releases the reservations of deleted ones. */
  async check(nowMs = performance.now()): Promise<void> {
    if (this.#isChecking || nowMs < this.#roundAtMs) return;
    this.#isChecking = true;
    this.#roundAtMs = nowMs + PAUSE_MIN_MS;
    for (const [inode, file] of this.#files) {
      if (nowMs < file.checkAtMs || inode.openCount > 0 || file.namespace.isCurrent(inode)) continue;
      file.checkAtMs = nowMs + file.pauseMs;
      file.pauseMs = Math.min(2 * file.pauseMs, PAUSE_MAX_MS);
      if ((await isDeleted(file.namespace, inode).catch(discard)) === true && inode.openCount === 0) this.#release(inode);
    }
    this.#isChecking = false;
  }
}

/** Takes no lease: the file's next writer would have to recall it, and would wait for this mount if it were stopped. */
async function isDeleted({ shard }: NamespaceCache, { number, type, fileId }: Inode): Promise<boolean> {
  return (await shard.inode(number, { lease: false, region0MaxBytes: 0 }, { type, parent: 0, fileId })) === null;
}
