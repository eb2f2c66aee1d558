/**
 * Space reserved for one tenant's sessions: data that a client has accepted from applications, or may accept without asking, and has not
 * uploaded. Other sessions see it as used, so accepted writes always fit. Credits are only in memory, and end with their session. After a
 * restart, the previous sessions declare theirs before any session is granted more.
 */
import { violated } from "#common/metrics/invariants.ts";
import type { PromisedBytes } from "#node/chunks/chunk-store.ts";

export class SpaceCredits {
  readonly #disk: PromisedBytes;
  /** Credit by session id. */
  readonly #held = new Map<string, number>();
  /** Each session's credit that other changes than writes have used. The session still counts on it, so its writes may overdraw as much. */
  readonly #diverted = new Map<string, number>();
  /** The credit of all sessions. */
  bytes = 0;
  /** Sessions of the previous run that have not declared their credit yet. */
  readonly #awaited = new Set<string>();
  #allDeclared = Promise.withResolvers<void>();

  constructor(disk: PromisedBytes) {
    this.#disk = disk;
  }

  /** Waits for these sessions (hexadecimal ids) to declare their credit from the previous run. */
  awaitDeclarations(ids: Iterable<string>): void {
    for (const id of ids) this.#awaited.add(id);
  }

  stopAwaiting(): void {
    this.#awaited.clear();
    this.#allDeclared.resolve();
  }

  #isDeclared(key: string): void {
    if (this.#awaited.delete(key) && this.#awaited.size === 0) this.#allDeclared.resolve();
  }

  /** Whether this session has yet to declare its credit from the previous run. */
  isAwaited(session: Uint8Array): boolean {
    return this.#awaited.has(session.toHex());
  }

  /** A promise to await before this session is granted more, or null. */
  before(session: Uint8Array): Promise<void> | null {
    return this.#awaited.size === 0 || this.isAwaited(session) ? null : this.#allDeclared.promise;
  }

  /** Returns true from the session's first request for credit until its end. */
  has(session: Uint8Array): boolean {
    return this.#held.has(session.toHex());
  }

  of(session: Uint8Array): number {
    return this.#held.get(session.toHex()) ?? 0;
  }

  set(session: Uint8Array, bytes: number): void {
    const key = session.toHex();
    const change = bytes - (this.#held.get(key) ?? 0);
    this.#held.set(key, bytes);
    this.bytes += change;
    this.#disk.bytes += change;
    this.#isDeclared(key);
    // The total includes this session's credit, and the disk's promises include the total.
    if (bytes < 0 || this.bytes < bytes || (this.#held.size === 1 && this.bytes !== bytes) || this.#disk.bytes < this.bytes)
      violated("credit", { sessionBytes: bytes, totalBytes: this.bytes, sessions: this.#held.size, promisedBytes: this.#disk.bytes });
  }

  /** Consumes up to `bytes` of the session's credit, and returns the amount. It stays reserved on the disk until it is written. */
  take(session: Uint8Array, bytes: number): number {
    const key = session.toHex();
    const held = this.#held.get(key) ?? 0;
    const taken = Math.min(held, bytes);
    if (taken > 0) this.#held.set(key, held - taken);
    this.bytes -= taken;
    return taken;
  }

  diverted(session: Uint8Array): number {
    return this.#diverted.size === 0 ? 0 : (this.#diverted.get(session.toHex()) ?? 0);
  }

  addDiverted(session: Uint8Array, bytes: number): void {
    if (bytes !== 0 && this.has(session)) this.#diverted.set(session.toHex(), Math.max(0, this.diverted(session) + bytes));
  }

  /** Returns credit that was taken and not used. */
  giveBack(session: Uint8Array, bytes: number): void {
    const key = session.toHex();
    const held = this.#held.get(key);
    if (held === undefined) {
      // The session has ended meanwhile.
      this.#disk.bytes -= bytes;
      return;
    }
    this.#held.set(key, held + bytes);
    this.bytes += bytes;
  }

  end(session: Uint8Array): void {
    this.set(session, 0);
    this.#held.delete(session.toHex());
    this.#diverted.delete(session.toHex());
  }
}
