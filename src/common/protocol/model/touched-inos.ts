/** The inodes that a delta touches, and whose leases it therefore ends. */
import type { Delta } from "../messages.ts";
import { inodeOfKey, isAttrKey, isRegionKey } from "./record-keys.ts";

/** Inode numbers, distinct, in the order of their first mention. */
export function inosOfDelta(delta: Delta): number[] {
  const inos: number[] = [];
  // A delta touches a handful: a search in an array beats a Set until it is a batch of hundreds.
  const seen = delta.puts.length + delta.deletes.length > 64 ? new Set<number>() : null;
  const add = (ino: number) => {
    if (ino === 0) return;
    if (seen === null) {
      if (!inos.includes(ino)) inos.push(ino);
    } else if (!seen.has(ino)) {
      seen.add(ino);
      inos.push(ino);
    }
  };
  for (const put of delta.puts) add(inodeOfKey(put.key));
  for (const key of delta.deletes) add(inodeOfKey(key));
  for (const prefix of delta.deletePrefixes) add(inodeOfKey(prefix));
  for (const bump of delta.bumps) add(bump.ino);
  return inos;
}

/** The inodes that a delta gives a name and asks a lease for, as it does for new ones. */
export function namedInos({ puts, leases }: Delta): number[] {
  if (leases.length === 0) return [];
  const linked = new Set(puts.map(({ link }) => link));
  return leases.filter((ino) => linked.has(ino));
}

/** The files whose content a delta writes. */
export function writtenInos({ puts }: Delta): Set<number> {
  return new Set(puts.flatMap(({ key }) => (isRegionKey(key) ? [inodeOfKey(key)] : [])));
}

/** Whether the delta claims to update only access times, and has that form: it is durable, and only replaces attributes. */
export function isAccessDelta({ isAccess, durable, puts, deletes, deletePrefixes, bumps, leases }: Delta): boolean {
  if (isAccess !== true || !durable) return false;
  return deletes.length + deletePrefixes.length + bumps.length + leases.length === 0 && puts.every(({ key }) => isAttrKey(key));
}

/** The inodes that a delta touches or checks. Other sessions must flush their batches for them first. */
export function inosSeen(delta: Delta): number[] {
  const looked = delta.checks.map((check) => {
    if (check.kind === "bumps") return check.ino;
    return inodeOfKey(check.kind === "empty" ? check.prefix : check.key);
  });
  return [...inosOfDelta(delta), ...looked];
}

/**
 * The inodes on which a delta is serialized with other sessions' (change-turns.ts): all, if it changes names, or else the directories whose
 * presence it checks. The client's kernel may hold their locks.
 */
export function serializedInos(delta: Delta): number[] {
  if (delta.bumps.length > 0) return inosOfDelta(delta);
  return delta.checks.flatMap((check) => (check.kind === "present" && isAttrKey(check.key) ? [inodeOfKey(check.key)] : []));
}
