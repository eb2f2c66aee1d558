/** A mount's record of acknowledged changes that it could not apply, for fsync, status and umount. It survives the death of the mount process. */
import { FsError } from "../posix/errno.ts";

/** The directory of recovered files, relative to the root of a namespace. */
export const RECOVERED_PATH = ".kiseki/recovered";
/** Unreported inodes that survive a restart. Beyond that, only the fsync of the mount's root reports a loss. */
const RECORDED_INODES_MAX = 1_020;
/** Byte offsets of float64 values in the memory. */
const AT_RECOVERED = 0;
const AT_DISCARDED = 8;
const AT_UNREPORTED = 16;
const AT_INODES = 24;
export const LOSSES_BYTES = AT_INODES + 8 * RECORDED_INODES_MAX;

export interface LossCounts {
  /** Files and directories that were saved under .kiseki/recovered. */
  readonly recovered: number;
  /** Inodes with a change that was neither applied nor saved. */
  readonly discarded: number;
  /** No fsync of the mount's root has reported the latest loss. */
  readonly isUnreported: boolean;
}

export interface HandedLosses extends LossCounts {
  readonly inos: readonly number[];
}

export class Losses {
  readonly #memory: DataView;
  /** The mount's inode numbers whose next fsync fails, each with its offset in the memory. */
  readonly #unreported = new Map<number, number | null>();
  readonly #free: number[] = [];
  /** Resolves when the recovered files have all their content. */
  saved: Promise<unknown> = Promise.resolve();

  /** Resumes from the state in `memory`. */
  constructor(memory: Uint8Array = new Uint8Array(LOSSES_BYTES)) {
    this.#memory = new DataView(memory.buffer, memory.byteOffset, LOSSES_BYTES);
    for (let at = AT_INODES; at < LOSSES_BYTES; at += 8) {
      const ino = this.#memory.getFloat64(at);
      if (ino === 0) this.#free.push(at);
      else this.#unreported.set(ino, at);
    }
  }

  get counts(): LossCounts {
    return {
      recovered: this.#memory.getFloat64(AT_RECOVERED),
      discarded: this.#memory.getFloat64(AT_DISCARDED),
      isUnreported: this.#memory.getFloat64(AT_UNREPORTED) !== 0,
    };
  }

  /** The state for a handover. The next process passes it to `add`. */
  describe(): HandedLosses {
    return { ...this.counts, inos: [...this.#unreported.keys()] };
  }

  add({ inos, recovered, discarded, isUnreported }: HandedLosses): void {
    const { counts } = this;
    if (isUnreported) this.#memory.setFloat64(AT_UNREPORTED, 1);
    this.#memory.setFloat64(AT_RECOVERED, counts.recovered + recovered);
    this.#memory.setFloat64(AT_DISCARDED, counts.discarded + discarded);
    for (const ino of inos) {
      if (this.#unreported.has(ino)) continue;
      const at = this.#free.pop() ?? null;
      if (at !== null) this.#memory.setFloat64(at, ino);
      this.#unreported.set(ino, at);
    }
  }

  /** Counts a file that has lost writes outside a batch. Its own descriptors report that. */
  addDiscarded(): void {
    this.add({ inos: [], recovered: 0, discarded: 1, isUnreported: false });
  }

  /** `saving` must not reject. */
  whileSaving(saving: Promise<void>): void {
    this.saved = this.saved.then(() => saving);
  }

  /** Reports a loss to the fsync of a file or directory. @throws FsError EIO, once after a loss */
  report(ino: number): void {
    if (this.#forget(ino)) throw lossError(`inode ${ino}`);
  }

  /** Reports any loss to the fsync of the mount's root, which stands for the whole mount. @throws FsError EIO, once after a loss */
  reportAll(rootIno: number): void {
    this.#forget(rootIno);
    if (!this.counts.isUnreported) return;
    this.#memory.setFloat64(AT_UNREPORTED, 0);
    throw lossError("this mount");
  }

  #forget(ino: number): boolean {
    const at = this.#unreported.get(ino);
    if (at != null) {
      this.#memory.setFloat64(at, 0);
      this.#free.push(at);
    }
    return this.#unreported.delete(ino);
  }
}

/** One line for the user; null: nothing was lost. */
export function describeLosses({ recovered, discarded }: LossCounts): string | null {
  const total = recovered + discarded;
  if (total === 0) return null;
  const fates = [
    ...(recovered > 0 ? [`${recovered} saved under ${RECOVERED_PATH}`] : []),
    ...(discarded > 0 ? [`${discarded} discarded`] : []),
  ];
  const changes = total === 1 ? "1 acknowledged change" : `${total} acknowledged changes`;
  return `${changes} could not be applied (${fates.join(", ")}); the mount's log names the files`;
}

function lossError(subject: string): FsError {
  return new FsError("EIO", `${subject}: acknowledged changes could not be applied; see the log and ${RECOVERED_PATH}`);
}
