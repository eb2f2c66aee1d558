/**
 * Saves the lookups of applications that use many files of a directory without listing it, such as a data loader with an index, or git.
 * Only a listing (READDIRPLUS) gives the kernel many dentries at once, and only a process can start one. So after a few lookups in a
 * directory whose entries are all cached, the mount has its lister do that. An entry then costs a third of a lookup, and no waiting.
 */
import type { Vfs } from "#client/fs/posix/vfs.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import type { KernelNames } from "../invalidate/dentry-tracker.ts";
import { type NodeIdTable, swapRoot } from "../wire/node-ids.ts";
import { fileHandleOf } from "./file-handle.ts";
import type { ListerProcess } from "./lister-process.ts";

/** Lookups are counted over this time. For a slower application they cost too little to matter. */
const PERIOD_MS = 200;
/**
 * Lookups are counted over this time where dentries never expire. A shuffled epoch spreads its lookups over all directories. At the rate
 * that lists one, the application uses its entries within about a minute; after that the kernel may have needed the memory.
 */
const IMMUTABLE_PERIOD_MS = 1_000;
/** Dentries must stay at least this long to be used. */
const TTL_MIN_MS = 1_000;
/** A directory is considered at every multiple of this many lookups. */
const LOOKUPS_STEP = 8;
/** A directory is listed once this fraction of its entries was looked up. */
const LOOKED_UP_PART = 1 / 64;
/** A smaller directory is used up before the lister has reached it. */
const ENTRIES_MIN = 128;
/** The count of a directory that was listed. */
const LISTED = -1;

export interface LookaheadParts {
  readonly vfs: Pick<Vfs, "heldDirectory">;
  readonly names: Pick<KernelNames, "wouldKeep">;
  readonly nodeIds: Pick<NodeIdTable, "rootIno">;
  readonly lister: Pick<ListerProcess, "isUsable" | "list">;
}

export class Lookahead {
  readonly #parts: LookaheadParts;
  /** The lookups of this period, by directory. */
  readonly #counts = new Map<number, number>();
  #untilMs = 0;

  constructor(parts: LookaheadParts) {
    this.#parts = parts;
  }

  /** Records a lookup that has found a file. */
  found(directory: number): void {
    const nowMs = requestNowMs();
    if (nowMs > this.#untilMs) {
      this.#counts.clear();
      const isImmutable = this.#parts.names.wouldKeep(directory, 0, Number.POSITIVE_INFINITY);
      this.#untilMs = nowMs + (isImmutable ? IMMUTABLE_PERIOD_MS : PERIOD_MS);
    }
    const before = this.#counts.get(directory) ?? 0;
    if (before === LISTED) return;
    const count = before + 1;
    this.#counts.set(directory, count % LOOKUPS_STEP === 0 && this.#list(directory, count) ? LISTED : count);
  }

  #list(directory: number, lookups: number): boolean {
    const { vfs, names, nodeIds, lister } = this.#parts;
    const held = lister.isUsable ? (vfs.heldDirectory?.(directory) ?? null) : null;
    if (held === null || held.entries < ENTRIES_MIN || lookups < held.entries * LOOKED_UP_PART) return false;
    if (!names.wouldKeep(directory, held.entries, TTL_MIN_MS)) return false;
    const nodeId = swapRoot(directory, nodeIds.rootIno);
    lister.list(fileHandleOf(nodeId, directory === nodeIds.rootIno ? 0 : held.handleTag));
    return true;
  }
}
