/**
 * Which locks a session may reclaim after a restart or failover. Locks are not stored, only one mark for each session: it may have lost a lock without
 * knowing. RFC 7530 (9.6.3.4) solves the same problem for NFSv4.
 *
 *   back in the grace period   reclaims everything; no new lock is granted meanwhile
 *   back later                 reclaims the files on which no lock was granted since
 *   marked                     reclaims nothing
 */
import { LEASE_MS } from "#common/protocol/limits.ts";
import { GRACE_MS } from "../sessions/recovery.ts";
import type { ServiceTime } from "../sessions/service-time.ts";
import type { LockSession } from "./member.ts";

/** Files remembered for late sessions, some 100 bytes each. Beyond this they reclaim nothing. */
const GRANTED_FILES_MAX = 65_536;

/** The mark's stored name. */
export const REVOKED_LOCKS = "revoked-locks";

export class LockReclaim {
  /** Sessions of the previous run, by hexadecimal id, that the grace period waits for. */
  readonly #absent = new Set<string>();
  /** Sessions that have not declared their locks and may reclaim, and those of them that are not marked yet. */
  readonly #claimants = new Set<string>();
  readonly #unmarked = new Map<string, LockSession>();
  readonly #grantedFiles = new Set<string>();
  #grace: PromiseWithResolvers<void> | null = null;

  /** The end of the grace period, or null if locks may be granted. */
  get grace(): Promise<void> | null {
    return this.#grace?.promise ?? null;
  }

  begin(sessions: Iterable<LockSession>, service: ServiceTime): void {
    for (const session of sessions) {
      const name = session.id.toHex();
      if (!session.isDormant) this.#absent.add(name);
      if (session.marks.has(REVOKED_LOCKS)) continue;
      this.#claimants.add(name);
      this.#unmarked.set(name, session);
    }
    if (this.#absent.size === 0) return;
    this.#grace ??= Promise.withResolvers();
    // A marked session has nothing to reclaim, but uses its locks until its lease expires.
    service.after(LEASE_MS, () => this.#stopAwaiting((name) => !this.#claimants.has(name)));
    service.after(GRACE_MS, () => this.#stopAwaiting(() => true));
  }

  #stopAwaiting(isDue: (name: string) => boolean): void {
    for (const name of this.#absent) if (isDue(name)) this.#absent.delete(name);
    this.#endGraceIfDone();
  }

  #endGraceIfDone(): void {
    if (this.#absent.size > 0) return;
    this.#grace?.resolve();
    this.#grace = null;
  }

  mayReclaim(name: string, fileKey: string): boolean {
    return this.#claimants.has(name) && !this.#grantedFiles.has(fileKey);
  }

  /** The session has declared its locks, or has ended. */
  settled(name: string): void {
    for (const names of [this.#absent, this.#claimants, this.#unmarked]) names.delete(name);
    if (this.#claimants.size === 0) this.#grantedFiles.clear();
    this.#endGraceIfDone();
  }

  /** Call this before a lock on the file is granted. @throws NodeError: a mark cannot be stored */
  granting(fileKey: string): void {
    if (this.#claimants.size === 0) return;
    for (const [name, session] of this.#unmarked) {
      session.mark(REVOKED_LOCKS, true);
      this.#unmarked.delete(name);
    }
    this.#grantedFiles.add(fileKey);
    if (this.#grantedFiles.size <= GRANTED_FILES_MAX) return;
    this.#claimants.clear();
    this.#grantedFiles.clear();
  }
}
