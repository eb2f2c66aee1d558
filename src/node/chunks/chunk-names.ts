/** A chunk's name in the store: its id, followed by a number once a deletion has made that name unsafe. fence/deletion-fence.ts has the rules. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";

/** How long a request with an unknown outcome may still execute. No store states a limit. */
export const ANY_TIME_MS = Number.POSITIVE_INFINITY;

/** Ends a batch of deletions. `unsettled`: for how long, in milliseconds, the store may still delete each of these chunks. Never rejects. */
export type EndDeletion = (unsettled: ReadonlyMap<string, number>) => MaybePromise<void>;

/** A chunk store's view of the fence. Ids are in hexadecimal. */
export interface ChunkNames {
  /** The name of the chunk's object or file. */
  of(id: string): string;
  /** Whether the object of that name may vanish at any time. It then counts as missing. */
  isMarked(id: string): boolean;
  /** Gives a marked chunk a name under which it can be stored. @throws NodeError */
  makeSafe(id: string): MaybePromise<void>;
  /** Await it before deleting the chunks' objects. @throws NodeError: they must not be deleted */
  beginDeletion(ids: readonly string[]): MaybePromise<EndDeletion>;
  /** Whether a chunk server that had seen this revision, and then found or stored the chunk, was unaffected by any deletion. */
  isSince(id: string, revision: number): boolean;
}

/** The chunk names for a node's own disk, which executes no deletion late. */
export const PLAIN_NAMES: ChunkNames = {
  of: (id) => id,
  isMarked: () => false,
  makeSafe: () => undefined,
  beginDeletion: () => () => undefined,
  isSince: () => false,
};

/** The chunk names for a user of the store that deletes nothing. */
export function namesByNumber(numberOf: (id: string) => number | undefined): ChunkNames {
  return { ...PLAIN_NAMES, of: (id) => numberedName(id, numberOf(id) ?? 0) };
}

const NAME_PATTERN = /^([0-9a-f]{64})(?:-([1-9][0-9]*))?$/;

export function numberedName(id: string, number: number): string {
  return number === 0 ? id : `${id}-${number}`;
}

/** The id and number in a chunk's name, or null for any other name. */
export function parseChunkName(name: string): { readonly id: string; readonly number: number } | null {
  const [, id, number = "0"] = NAME_PATTERN.exec(name) ?? [];
  return id === undefined ? null : { id, number: Number(number) };
}

/** Whether this is a former name of a chunk. Its object can always be deleted. */
export function isOutdated(name: string, names: ChunkNames): boolean {
  const found = parseChunkName(name);
  return found !== null && found.number < (parseChunkName(names.of(found.id))?.number ?? 0);
}
