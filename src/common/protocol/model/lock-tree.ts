/** An interval tree of locks: an immutable AVL tree, ordered by start, in which each subtree knows how far its locks reach. */
import type { Position, RangeLock } from "./lock-ranges.ts";

export interface LockEntry<L> {
  readonly lock: L;
  /** Orders the locks with the same start. */
  readonly id: number;
}

interface Branch<L> {
  readonly entry: LockEntry<L>;
  readonly left: LockTree<L>;
  readonly right: LockTree<L>;
  readonly height: number;
  /** The largest end of all locks in this subtree, and of the exclusive ones. */
  readonly end: Position;
  readonly exclusiveEnd: Position;
}

export type LockTree<L> = Branch<L> | null;

function heightOf(tree: LockTree<unknown>): number {
  return tree?.height ?? 0;
}

function later(a: Position, b: Position = 0): Position {
  return a < b ? b : a;
}

function branch<L extends RangeLock>(left: LockTree<L>, entry: LockEntry<L>, right: LockTree<L>): Branch<L> {
  const { end, isExclusive } = entry.lock;
  return {
    entry,
    left,
    right,
    height: 1 + Math.max(heightOf(left), heightOf(right)),
    end: later(later(end, left?.end), right?.end),
    exclusiveEnd: later(later(isExclusive ? end : 0, left?.exclusiveEnd), right?.exclusiveEnd),
  };
}

/** Joins two trees whose heights differ by at most two. */
function balanced<L extends RangeLock>(left: LockTree<L>, entry: LockEntry<L>, right: LockTree<L>): Branch<L> {
  if (left !== null && left.height > heightOf(right) + 1) {
    const inner = left.right;
    if (inner === null || inner.height <= heightOf(left.left)) return branch(left.left, left.entry, branch(inner, entry, right));
    return branch(branch(left.left, left.entry, inner.left), inner.entry, branch(inner.right, entry, right));
  }
  if (right !== null && right.height > heightOf(left) + 1) {
    const inner = right.left;
    if (inner === null || inner.height <= heightOf(right.right)) return branch(branch(left, entry, inner), right.entry, right.right);
    return branch(branch(left, entry, inner.left), inner.entry, branch(inner.right, right.entry, right.right));
  }
  return branch(left, entry, right);
}

function isBefore(a: LockEntry<RangeLock>, b: LockEntry<RangeLock>): boolean {
  return a.lock.start < b.lock.start || (a.lock.start <= b.lock.start && a.id < b.id);
}

export function withEntry<L extends RangeLock>(tree: LockTree<L>, added: LockEntry<L>): Branch<L> {
  if (tree === null) return branch(null, added, null);
  const { left, entry, right } = tree;
  return isBefore(added, entry) ? balanced(withEntry(left, added), entry, right) : balanced(left, entry, withEntry(right, added));
}

export function withoutEntry<L extends RangeLock>(tree: LockTree<L>, removed: LockEntry<L>): LockTree<L> {
  if (tree === null) return null;
  const { left, entry, right } = tree;
  if (isBefore(removed, entry)) return balanced(withoutEntry(left, removed), entry, right);
  if (entry !== removed) return balanced(left, entry, withoutEntry(right, removed));
  if (right === null) return left;
  let next = right;
  while (next.left !== null) next = next.left;
  return balanced(left, next.entry, withoutEntry(right, next.entry));
}

/** The locks that overlap or adjoin the range, ordered by start. With "exclusiveEnd" it omits most shared ones. */
export function* touching<L extends RangeLock>(tree: LockTree<L>, range: RangeLock, reach: "end" | "exclusiveEnd" = "end"): Generator<L> {
  const above: Branch<L>[] = [];
  for (let at = tree; ;) {
    for (; at !== null && at[reach] >= range.start && at[reach] > 0; at = at.left) above.push(at);
    const next = above.pop();
    if (next === undefined || next.entry.lock.start > range.end) return;
    if (next.entry.lock.end >= range.start) yield next.entry.lock;
    at = next.right;
  }
}
