/** The lock state of one file: its inode number, the locked ranges and their owners. */
import { LOCKS_PER_FILE_MAX } from "#common/protocol/limits.ts";
import type { LockTables } from "#common/protocol/messages.ts";
import { conflictsWith, type RangeLock, withLock, withoutRange } from "#common/protocol/model/lock-ranges.ts";
import { LockWaiters } from "./lock-waiters.ts";
import type { Member as AnyMember } from "./member.ts";
import type { Revocation } from "./revocation.ts";

/** A file is delegated again after one session has used it alone for this long. A shorter time would bounce it between two mounts. */
const CONTESTED_MS = 10_000;

export type Member = AnyMember<LockedFile>;

/** `owner` combines the session's name with the client's owner id. */
interface SessionLock extends RangeLock {
  readonly member: Member;
}

export class LockedFile {
  readonly ns: string;
  readonly ino: number;
  /** The session that grants this file's locks locally. If null, the lists below are complete. */
  delegate: Member | null = null;
  flocks: SessionLock[] = [];
  ranges: SessionLock[] = [];
  readonly waiting = new LockWaiters<Member>();
  /** The revoked locks of silent sessions that may return. The node must see every grant meanwhile, so the file is not delegated. */
  readonly revocations = new Map<Member, Revocation>();
  #lastUser: Member | null = null;
  #contestedAtMs = Number.NEGATIVE_INFINITY;

  constructor(ns: string, ino: number) {
    this.ns = ns;
    this.ino = ino;
  }

  get key(): string {
    return keyOf(this.ns, this.ino);
  }

  usedBy(member: Member): void {
    if (this.#lastUser !== null && this.#lastUser !== member) this.#contestedAtMs = performance.now();
    this.#lastUser = member;
  }

  get isContested(): boolean {
    return performance.now() - this.#contestedAtMs < CONTESTED_MS;
  }

  isOnlyOf(member: Member): boolean {
    const isOther = (other: { member: Member }): boolean => other.member !== member;
    return !this.flocks.some(isOther) && !this.ranges.some(isOther) && !this.waiting.hasOthers(member);
  }

  get isIdle(): boolean {
    return (
      this.delegate === null &&
      this.flocks.length + this.ranges.length + this.waiting.size + this.revocations.size === 0 &&
      !this.isContested
    );
  }

  get mayWait(): boolean {
    return this.waiting.size < LOCKS_PER_FILE_MAX;
  }

  conflicts(isFlock: boolean, member: Member, lock: RangeLock): SessionLock[] {
    return conflictsWith(isFlock ? this.flocks : this.ranges, owned(member, lock));
  }

  /** Applies a lock. Returns false if a lock limit would be exceeded. */
  set(isFlock: boolean, member: Member, lock: RangeLock): boolean {
    const before = isFlock ? this.flocks : this.ranges;
    const after = withLock(before, owned(member, lock));
    if (after.length > before.length && (after.length > LOCKS_PER_FILE_MAX || member.isFull)) return false;
    this.#replace(isFlock, member, after);
    return true;
  }

  unset(isFlock: boolean, member: Member, lock: RangeLock): void {
    const { owner } = owned(member, lock);
    this.#replace(isFlock, member, withoutRange(isFlock ? this.flocks : this.ranges, owner, lock));
  }

  /** Imports the locks that the session granted under its delegation. */
  importLocks(member: Member, { flocks, ranges }: LockTables): void {
    this.#replace(true, member, [...this.flocks, ...flocks.map((lock) => owned(member, lock))]);
    this.#replace(false, member, [...this.ranges, ...ranges.map((lock) => owned(member, lock))]);
  }

  /** Removes the session's locks, waits and delegation. */
  drop(member: Member): void {
    const isOther = (lock: SessionLock): boolean => lock.member !== member;
    this.#replace(true, member, this.flocks.filter(isOther));
    this.#replace(false, member, this.ranges.filter(isOther));
    if (this.delegate === member) this.delegate = null;
    this.waiting.removeAllOf(member);
    member.files.delete(this);
  }

  /** Replaces a lock table with `locks`, in which only the locks of `member` may differ. */
  #replace(isFlock: boolean, member: Member, locks: SessionLock[]): void {
    member.lockCount += locks.length - (isFlock ? this.flocks : this.ranges).length;
    if (isFlock) this.flocks = locks;
    else this.ranges = locks;
    const isOwn = (lock: SessionLock): boolean => lock.member === member;
    if (this.flocks.some(isOwn) || this.ranges.some(isOwn)) member.files.add(this);
    else if (this.delegate !== member) member.files.delete(this);
  }
}

export function keyOf(ns: string, ino: number): string {
  return `${ino}/${ns}`;
}

/** Owners of two sessions are never the same. */
export function owned(member: Member, lock: RangeLock): SessionLock {
  return { ...lock, owner: `${member.name}/${lock.owner}`, member };
}
