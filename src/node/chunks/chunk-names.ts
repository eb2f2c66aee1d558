/**
 * A chunk's name in the store, normally its id. A deletion that got no response, or that a failed cluster node sent, may still execute at
 * any time. To protect a later upload from it, the chunk is permanently renamed to its id plus a number.
 */
import type { MaybePromise } from "../../maybe-promise.ts";

/** Ids are in hexadecimal. */
export interface ChunkNames {
  /** The name of the chunk's object or file. */
  of(id: string): string;
  /** null if `of` is valid. Otherwise resolves when the chunk is renamed; until then it must not be stored or relied on. */
  renaming(id: string): Promise<void> | null;
  /** Call before deleting a batch of chunks' objects, and await it: every future owner then knows of the deletions. */
  deleting(ids: readonly string[]): MaybePromise<void>;
  /** Call after the deletions. For those in `unsettled` an attempt can still execute, so they are renamed before this resolves. */
  deleted(ids: readonly string[], unsettled: ReadonlySet<string>): MaybePromise<void>;
  /** Whether a node that had seen this etcd revision, and then found or stored the chunk, was unaffected by any deletion. */
  isSince(id: string, revision: number): boolean;
}

/** The names outside a cluster. */
export const PLAIN_NAMES: ChunkNames = {
  of: (id) => id,
  renaming: () => null,
  deleting: () => undefined,
  deleted: () => undefined,
  isSince: () => false,
};

const NAME_PATTERN = /^([0-9a-f]{64})(?:-([1-9][0-9]*))?$/;

export function numberedName(id: string, number: number): string {
  return number === 0 ? id : `${id}-${number}`;
}

/** null if this is not a chunk's name. */
export function parseChunkName(name: string): { readonly id: string; readonly number: number } | null {
  const [, id, number = "0"] = NAME_PATTERN.exec(name) ?? [];
  return id === undefined ? null : { id, number: Number(number) };
}

/** Whether this is a former name of a chunk. Its object can always be deleted. */
export function isOutdated(name: string, names: ChunkNames): boolean {
  const found = parseChunkName(name);
  return found !== null && found.number < (parseChunkName(names.of(found.id))?.number ?? 0);
}
