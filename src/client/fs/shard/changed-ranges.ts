/**
 * Tells the node which bytes a commit changes, so that it can judge another mount's late writes (node/coherence/leases/lapsed-ranges.ts).
 * The offsets say something about a file's content, so they are withheld until the node asks for them.
 */
import { NodeError } from "#common/protocol/errors.ts";
import { CHANGED_RANGES_MAX } from "#common/protocol/limits.ts";
import type { ChangedFile, Delta } from "#common/protocol/messages.ts";
import { inodeOfKey, isInodePrefix, isRegionKey } from "#common/protocol/model/record-keys.ts";
import { FsError } from "../posix/errno.ts";
import type { Change } from "./change.ts";

/** How long all commits name their bytes once the node has asked. A killed job leaves many files of which it would ask. */
const TELLING_MS = 60_000;

/** The files whose bytes a change alters. If it touches a file's regions without naming the bytes, as a repair does, those are unknown. */
export function changedFilesOf({ changed, isRelocation, puts = [], deletes = [], deletePrefixes = [] }: Change): ChangedFile[] {
  if (changed !== undefined || isRelocation === true) return changed ?? [];
  const regions = [...puts.map(({ key }) => key), ...deletes].filter(isRegionKey);
  const numbers = new Set([...regions, ...deletePrefixes.filter((prefix) => !isInodePrefix(prefix))].map(inodeOfKey));
  return Array.from(numbers, (ino) => ({ ino, ranges: null }));
}

export class ChangedRanges {
  #tellsUntilMs = 0;

  /** Commits a delta, and repeats that with its ranges if the node asks for them. `mayTell` false: the node learns no offsets even then. */
  async send<T>(delta: Delta, mayTell: boolean, commit: (delta: Delta) => Promise<T>): Promise<T> {
    const files = delta.changed ?? [];
    if (files.length === 0) return await commit(delta);
    try {
      if (performance.now() >= this.#tellsUntilMs) return await commit({ ...delta, changed: null });
    } catch (error) {
      if (!(error instanceof FsError && error.cause instanceof NodeError && error.cause.code === "lapsed")) throw error;
      this.#tellsUntilMs = performance.now() + TELLING_MS;
    }
    return await commit({ ...delta, changed: limited(files, mayTell ? CHANGED_RANGES_MAX : 0) });
  }
}

/** Keeps at most `count` ranges. The bytes of the files that do not fit become unknown. */
function limited(files: readonly ChangedFile[], count: number): ChangedFile[] {
  let left = count;
  return files.map(({ ino, ranges }) => {
    if (ranges === null || ranges.length > left) return { ino, ranges: null };
    left -= ranges.length;
    return { ino, ranges };
  });
}
