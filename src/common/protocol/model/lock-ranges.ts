/**
 * The byte-range lock arithmetic of fcntl(2), shared by client and node. A list holds locks of one file in any order, and an owner's locks
 * never overlap. flock(2) locks are whole-file ranges in a separate table (lock-table.ts).
 */

/** A byte's position, 0 to 2^63: a number where it is a safe integer, else a bigint. */
export type Position = number | bigint;

/** One past the last byte that a file can have. */
export const END_OF_FILE = 2n ** 63n;

export interface RangeLock {
  /** Locks of one owner never conflict. */
  readonly owner: string;
  readonly isExclusive: boolean;
  /** First byte, and one past the last. */
  readonly start: Position;
  readonly end: Position;
}

type Range = Pick<RangeLock, "start" | "end">;

export function overlap(a: Range, b: Range): boolean {
  return a.start < b.end && b.start < a.end;
}

export function blocks(lock: RangeLock, wanted: RangeLock): boolean {
  return lock.owner !== wanted.owner && (lock.isExclusive || wanted.isExclusive) && overlap(lock, wanted);
}

/** The part of a lock that lies in the range. */
export function clipped<L extends RangeLock>(lock: L, range: Range): L {
  let { start, end } = range;
  if (lock.start > start) start = lock.start;
  if (lock.end < end) end = lock.end;
  return { ...lock, start, end };
}

/** The list after `owner` unlocks `range`. A lock that extends beyond the range is trimmed or split. */
export function withoutRange<L extends RangeLock>(locks: readonly L[], owner: string, range: Range): L[] {
  return locks.flatMap((lock) => {
    if (lock.owner !== owner || !overlap(lock, range)) return [lock];
    const left: L[] = [];
    if (lock.start < range.start) left.push({ ...lock, end: range.start });
    if (lock.end > range.end) left.push({ ...lock, start: range.end });
    return left;
  });
}

/** The list after a grant, which replaces the owner's locks in its range and merges with adjacent ones. */
export function withLock<L extends RangeLock>(locks: readonly L[], granted: L): L[] {
  const rest: L[] = [];
  let { start, end } = granted;
  for (const lock of withoutRange(locks, granted.owner, granted)) {
    const joins = lock.owner === granted.owner && lock.isExclusive === granted.isExclusive && lock.start <= end && lock.end >= start;
    if (!joins) {
      rest.push(lock);
      continue;
    }
    if (lock.start < start) start = lock.start;
    if (lock.end > end) end = lock.end;
  }
  rest.push({ ...granted, start, end });
  return rest;
}
