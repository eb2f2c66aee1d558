/** One grant, shared by all its connections to this node. */
import type { GrantedNamespace, GrantScope } from "#common/pki/grant-scope.ts";
import { RecallBudget } from "./recall-budget.ts";

/** Starts the mark that binds a session to a grant, also across a restart or failover: grant:<serial>:<expiry>. */
const MARK_PREFIX = "grant:";
/** Starts the mark of the grant that may take the session over: see session-renewal.ts. */
const SUCCESSOR_PREFIX = "successor:";

/** The fields that decide whether a grant is still valid. */
export interface GrantValidity {
  readonly serial: string;
  readonly expiresAtMs: number;
}

export class Grant implements GrantValidity {
  readonly serial: string;
  readonly expiresAtMs: number;
  readonly scope: GrantScope;
  readonly sessionMark: string;
  readonly successorMark: string;
  /** The recall budget for the leases on the grant's read-only namespaces. */
  readonly recalls = new RecallBudget();
  /** The grant's sessions that may have credit or uncommitted uploads, by hexadecimal id: see grant-space.ts. */
  readonly writers = new Map<string, Uint8Array>();
  /** performance.now() when a session was last refused space that the grant's other sessions had taken. */
  refusedAtMs = Number.NEGATIVE_INFINITY;
  readonly #byName: ReadonlyMap<string, readonly GrantedNamespace[]>;

  constructor(scope: GrantScope, { serial, expiresAtMs }: GrantValidity) {
    this.serial = serial;
    this.expiresAtMs = expiresAtMs;
    this.scope = scope;
    this.sessionMark = `${MARK_PREFIX}${serial}:${expiresAtMs}`;
    this.successorMark = `${SUCCESSOR_PREFIX}${serial}:${expiresAtMs}`;
    this.#byName = Map.groupBy(scope.namespaces, ({ ns }) => ns);
  }

  /** The grant's entries for a namespace, matched by name only. GrantAccess also checks the namespace's id. */
  entriesOf(ns: string): readonly GrantedNamespace[] {
    return this.#byName.get(ns) ?? [];
  }

  writes(ns: string): boolean {
    return this.entriesOf(ns).some(({ isWritable }) => isWritable);
  }

  /** Whether it may take the locks of a session with these marks. undefined: that session has ended. */
  mayInherit(marks: ReadonlySet<string> | undefined): boolean {
    return marks === undefined || marks.has(this.sessionMark) || marks.has(this.successorMark);
  }

  /** Limits the time that a writer of `ns` waits for the holder to acknowledge a recall. */
  limitRecall(ns: string, acknowledged: Promise<void>): Promise<void> {
    return this.writes(ns) ? acknowledged : this.recalls.limit(acknowledged);
  }
}

/** The grant that a session with these marks belongs to; null: it belongs to the tenant's own certificates. */
export function grantOfMarks(marks: ReadonlySet<string>): GrantValidity | null {
  return validityIn(marks, MARK_PREFIX);
}

export function successorOfMarks(marks: ReadonlySet<string>): GrantValidity | null {
  return validityIn(marks, SUCCESSOR_PREFIX);
}

export function isGrantMark(mark: string): boolean {
  return mark.startsWith(MARK_PREFIX) || mark.startsWith(SUCCESSOR_PREFIX);
}

function validityIn(marks: ReadonlySet<string>, prefix: string): GrantValidity | null {
  for (const mark of marks) {
    if (!mark.startsWith(prefix)) continue;
    const [serial = "", expiresAtMs] = mark.slice(prefix.length).split(":");
    return { serial, expiresAtMs: Number(expiresAtMs) };
  }
  return null;
}
