/** The lock state of one file: its inode number, the locked ranges and their owners. */
import { LOCKS_PER_FILE_MAX } from "#common/protocol/limits.ts";
import type { LockTables } from "#common/protocol/messages.ts";
import type { RangeLock } from "#common/protocol/model/lock-ranges.ts";
import { type LockChange, LockTable } from "#common/protocol/model/lock-table.ts";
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
  /** The session that grants this file's locks locally. If null, the tables below are complete. */
  delegate: Member | null = null;
  readonly flocks = new LockTable<SessionLock>();
  readonly ranges = new LockTable<SessionLock>();
  /** The number of locks of each session that has any. */
  readonly holders = new Map<Member, number>();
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
    return this.holders.keys().every((holder) => holder === member) && !this.waiting.hasOthers(member);
  }

  get isIdle(): boolean {
    return this.delegate === null && this.holders.size + this.waiting.size + this.revocations.size === 0 && !this.isContested;
  }

  get mayWait(): boolean {
    return this.waiting.size < LOCKS_PER_FILE_MAX;
  }

  of(isFlock: boolean): LockTable<SessionLock> {
    return isFlock ? this.flocks : this.ranges;
  }

  conflicts(isFlock: boolean, member: Member, lock: RangeLock): SessionLock[] {
    return [...this.of(isFlock).conflicts(owned(member, lock))];
  }

  /** Applies a lock. Returns false if a lock limit would be exceeded. */
  set(isFlock: boolean, member: Member, lock: RangeLock): boolean {
    const table = this.of(isFlock);
    const change = table.locking(owned(member, lock));
    const growth = change.added.length - change.removed.length;
    if (growth > 0 && (table.size + growth > LOCKS_PER_FILE_MAX || member.isFull)) return false;
    this.#apply(isFlock, member, change);
    return true;
  }

  unset(isFlock: boolean, member: Member, lock: RangeLock): void {
    this.#apply(isFlock, member, this.of(isFlock).unlocking(owned(member, lock)));
  }

  /** Imports the locks that the session granted under its delegation. */
  importLocks(member: Member, { flocks, ranges }: LockTables): void {
    this.#apply(true, member, { removed: [], added: flocks.map((lock) => owned(member, lock)) });
    this.#apply(false, member, { removed: [], added: ranges.map((lock) => owned(member, lock)) });
  }

  /** Removes the session's locks, waits and delegation. */
  drop(member: Member): void {
    for (const isFlock of [true, false]) {
      const removed = [...this.of(isFlock).values()].filter((lock) => lock.member === member);
      this.#apply(isFlock, member, { removed, added: [] });
    }
    if (this.delegate === member) this.delegate = null;
    this.waiting.removeAllOf(member);
    member.files.delete(this);
  }

  /** Applies a change to the locks of `member`. */
  #apply(isFlock: boolean, member: Member, change: LockChange<SessionLock>): void {
    this.of(isFlock).apply(change);
    const growth = change.added.length - change.removed.length;
    member.lockCount += growth;
    const count = (this.holders.get(member) ?? 0) + growth;
    if (count > 0) this.holders.set(member, count);
    else this.holders.delete(member);
    if (count > 0) member.files.add(this);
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
