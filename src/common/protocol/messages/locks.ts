/** flock(2) and fcntl(2) locks between mounts. */
import {
  bad,
  type Field,
  flag,
  inline,
  integer,
  list,
  mapped,
  nullable,
  oneOf,
  operation,
  struct,
  type TypeOf,
  text,
} from "../codec/fields.ts";
import { LOCK_FILES_MAX, LOCK_OWNER_MAX_LENGTH, LOCKS_PER_FILE_MAX, LOCKS_PER_SESSION_MAX } from "../limits.ts";
import { END_OF_FILE, type Position, type RangeLock } from "../model/lock-ranges.ts";
import { inode, namespace, sessionId, someInodes } from "./common.ts";

/** test returns a conflicting lock. try and wait request a lock; a blocked wait is told when to retry. cancel ends a wait. */
export const LOCK_ACTIONS = ["test", "try", "wait", "unlock", "cancel"] as const;
export type LockAction = (typeof LOCK_ACTIONS)[number];
/**
 * The results of a lock request. done: success, or no conflict. delegated: the client grants this file's locks locally until a recall.
 * undeclared: the session must first declare its locks. full: a lock limit is reached.
 */
export const LOCK_OUTCOMES = ["done", "delegated", "busy", "waiting", "deadlock", "undeclared", "full"] as const;
export type LockOutcome = (typeof LOCK_OUTCOMES)[number];

const TWO_TO_32 = 2 ** 32;
/** Files on which a session holds locks, plus its delegated files. */
const DECLARED_MAX = LOCKS_PER_SESSION_MAX + LOCK_FILES_MAX;

/** A position goes up to 2^63, so it travels in two halves. */
const halves = inline(struct({ high: integer(0, TWO_TO_32 / 2), low: integer(0, TWO_TO_32 - 1) }));

function split(position: Position): TypeOf<typeof halves> {
  if (position < 0 || position > END_OF_FILE) throw bad("position", String(position), "0 to 2^63");
  if (typeof position === "number") return { high: Math.floor(position / TWO_TO_32), low: position % TWO_TO_32 };
  return { high: Number(position / BigInt(TWO_TO_32)), low: Number(position % BigInt(TWO_TO_32)) };
}

function joined({ high, low }: TypeOf<typeof halves>): Position {
  const position = high * TWO_TO_32 + low;
  return Number.isSafeInteger(position) ? position : BigInt(high) * BigInt(TWO_TO_32) + BigInt(low);
}

const lock = mapped(
  struct({ owner: text(LOCK_OWNER_MAX_LENGTH), isExclusive: flag, from: halves, to: halves }),
  ({ owner, isExclusive, from, to }): RangeLock => {
    const [start, end] = [joined(from), joined(to)];
    if (start >= end || end > END_OF_FILE) throw bad("lock", `${start} to ${end}`, "a non-empty range, up to 2^63");
    return { owner, isExclusive, start, end };
  },
  ({ owner, isExclusive, start, end }) => ({ owner, isExclusive, from: split(start), to: split(end) }),
);
const locks: Field<readonly RangeLock[]> = list(lock, LOCKS_PER_FILE_MAX);

const file = { ns: namespace, ino: inode };
const tables = {
  /** The locks of flock(2), which cover the whole file. */
  flocks: locks,
  /** The byte-range locks of fcntl(2). */
  ranges: locks,
};
const declared = struct({ ...file, isDelegated: flag, ...tables });
/** A session's locks on one file, or its delegation. */
export type DeclaredLocks = TypeOf<typeof declared>;
export type LockTables = Pick<DeclaredLocks, keyof typeof tables>;

const files = list(declared, DECLARED_MAX);
const lost = list(struct(file), DECLARED_MAX);

export const LOCK_OPS = {
  /** `conflict` is the blocking lock if the outcome is busy. The client chooses the owner ids. */
  lock: operation(
    42,
    { ...file, action: oneOf(LOCK_ACTIONS), isFlock: flag, lock },
    { outcome: oneOf(LOCK_OUTCOMES), conflict: nullable(lock) },
  ),
  /** Declares all locks of the session, after each new connection. `lost` files went to others, and are fenced until lockReturn. */
  lockDeclare: operation(43, { files }, { lost }),
  /** The session has no locks or delegation on these files, and has discarded its writes under lost locks. */
  lockReturn: operation(44, someInodes, {}),
  /**
   * Node to client: another session wants locks on the file, or awaited locks may be free. The client hands over its delegated locks and
   * retries. Without a delegation, it responds once it has unlocked the files that are closed. With "lock-drain", a test waits for that.
   */
  lockRecall: operation(45, file, tables),
  /** Live upgrade: lockDeclare in place of the session `from`, whose locks end in the same step. */
  lockInherit: operation(46, { from: sessionId, files }, { lost }),
};
