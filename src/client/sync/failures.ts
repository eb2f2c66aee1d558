/** The kinds of errors in a sync: those of one entry, races, and those that end the run. */

import { Errno, FsError } from "#client/fs/posix/errno.ts";
import { messageOf } from "#common/message-of.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { errorText } from "#ffi/libc/inodes.ts";
import { errnoOf } from "./tree.ts";

export type Side = "source" | "destination";

/** One entry cannot be synced, and the others can. */
export class EntryError extends Error {
  readonly side: Side;

  constructor(side: Side, message: string) {
    super(message);
    this.side = side;
  }
}

export function changedError(): EntryError {
  return new EntryError("source", "it changed while it was read; run the command again");
}

/** Marks the failure of a call as the source's. Any other counts as the destination's. */
export function fromSource<T>(call: Promise<T>): Promise<T> {
  return call.catch((error: unknown) => {
    if (endsRun(error)) throw error;
    throw new EntryError("source", errnoOf(error) === Errno.ENOENT ? "it vanished while it was read" : reasonOf(error));
  });
}

export function reasonOf(error: unknown): string {
  const hasOwnWords = errnoOf(error) === 0 || (error instanceof FsError && error.message !== error.code);
  return hasOwnWords ? messageOf(error) : errorText(errnoOf(error)).replace(/^./, (first) => first.toLowerCase());
}

const RACE_ERRNOS: readonly number[] = [Errno.ENOENT, Errno.EEXIST, Errno.ESTALE];

/** Another process has changed a name in the destination meanwhile, perhaps another run. */
export function isRace(error: unknown): boolean {
  return RACE_ERRNOS.includes(errnoOf(error));
}

const RACE_ATTEMPTS_MAX = 4;

export async function despiteRaces(work: () => Promise<void>): Promise<void> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await work();
    } catch (error) {
      if (!isRace(error) || attempt === RACE_ATTEMPTS_MAX) throw error;
    }
  }
}

const FINAL_ERRNOS: readonly number[] = [Errno.ENOSPC, Errno.EDQUOT, Errno.EROFS, Errno.EKEYEXPIRED, Errno.EKEYREVOKED];

/** Every further entry would fail in the same way, or the error is a bug. */
export function endsRun(error: unknown): boolean {
  if (error instanceof EntryError) return false;
  if (errnoOf(error) === 0 || FINAL_ERRNOS.includes(errnoOf(error))) return true;
  return isCutOff(error);
}

/** No node is reachable, or none accepts the credentials. */
export function isCutOff(error: unknown): boolean {
  const cause = error instanceof Error ? error.cause : null;
  return cause instanceof TransportError || (cause instanceof NodeError && cause.code === "not_authorized");
}

export function isFull(error: unknown): boolean {
  return errnoOf(error) === Errno.ENOSPC || errnoOf(error) === Errno.EDQUOT;
}

/** The stored data is corrupt or missing. */
export function isUnreadable(error: unknown): boolean {
  return errnoOf(error) === Errno.EIO && !isCutOff(error);
}
