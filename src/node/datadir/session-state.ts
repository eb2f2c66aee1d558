/** The part of a session's state that outlives a restart or failover of the node, and its stored form: words separated by spaces. */

/**
 * active    connected, or silent for less than a minute. After a restart the node waits for it.
 * dormant   silent for longer. It keeps its locks, deleted open files and uploaded chunks, but nobody waits for it.
 * expired   silent for a day. Only the ids of its applied deltas remain, so that a late retry is not applied twice.
 */
export type SessionPhase = "active" | "dormant" | "expired";

export interface SessionState {
  readonly phase: SessionPhase;
  /** Date.now() of the session's last request; null while it is active. */
  readonly heardAtMs: number | null;
  /** Date.now() of one of the session's last chunk uploads; null: none is recorded. */
  readonly putAtMs: number | null;
  /** See Session.mark. */
  readonly marks: ReadonlySet<string>;
}

export const NEW_SESSION: SessionState = { phase: "active", heardAtMs: null, putAtMs: null, marks: new Set() };

/** No namespace name starts with this prefix, so a cluster stores these words in the session's list of namespaces. */
export const STATE_WORD_PREFIX = "@";
const HEARD = `${STATE_WORD_PREFIX}heard=`;
const PUT = `${STATE_WORD_PREFIX}put=`;
const PHASE = `${STATE_WORD_PREFIX}phase=`;
const MARK = `${STATE_WORD_PREFIX}mark=`;

export function formatSessionState({ phase, heardAtMs, putAtMs, marks }: SessionState): string {
  const time = (prefix: string, ms: number | null): string[] => (ms === null ? [] : [prefix + ms]);
  return [PHASE + phase, ...time(HEARD, heardAtMs), ...time(PUT, putAtMs), ...[...marks].map((mark) => MARK + mark)].join(" ");
}

/** Ignores unknown words, which a later release may have written. */
export function parseSessionState(text: string): SessionState {
  const valuesOf = (prefix: string): string[] =>
    text.split(" ").flatMap((word) => (word.startsWith(prefix) ? word.slice(prefix.length) : []));
  const [phase] = valuesOf(PHASE);
  const time = (prefix: string): number | null => valuesOf(prefix).map(Number).find(Number.isSafeInteger) ?? null;
  return {
    phase: phase === "dormant" || phase === "expired" ? phase : "active",
    heardAtMs: time(HEARD),
    putAtMs: time(PUT),
    marks: new Set(valuesOf(MARK)),
  };
}

/** A client commits a chunk within this time after its upload, unless it is cut off. */
const UNCOMMITTED_MS = 3_600_000;
/** An upload that began with the session's last request is stored by then. */
const UPLOAD_MS = 60_000;

/**
 * The mark of a session with an uncommitted upload that an object store had already. The object keeps its old time, so the node's next
 * run must keep chunks of any age for the session.
 */
export const HOLDS_DUPLICATES = "holds-duplicates";

/** The times (ms since the epoch) between which a session of the node's previous run may have put chunks that it has not committed. */
export function uncommittedTimes({ heardAtMs, putAtMs, marks }: SessionState): [fromMs: number, toMs: number] {
  const toMs = heardAtMs === null ? Date.now() : heardAtMs + UPLOAD_MS;
  return [marks.has(HOLDS_DUPLICATES) ? 0 : Math.min(putAtMs ?? toMs, toMs) - UNCOMMITTED_MS, toMs];
}
