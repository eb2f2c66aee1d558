/**
 * Tracks faults of the cache disk, which applications never see. Faults are counted and logged with a rate limit. Repeated faults disable
 * the disk for the rest of the session.
 */

import { codeOf } from "#common/code-of.ts";
import type { Logger } from "#common/log.ts";

export type FaultKind =
  /** A block fails its checksum or its authentication tag. */
  | "crc"
  /** A file was truncated. */
  | "short"
  /** A file or its directory is gone. */
  | "missing"
  | "io"
  | "no_space"
  | "read_only"
  /** A read missed its deadline. */
  | "timeout"
  | "other";

/** This many read or write faults within the window disable reads or writes. */
const FAULTS_MAX = 16;
const FAULTS_WINDOW_MS = 60_000;
/** Minimum interval between log lines. */
const LOG_INTERVAL_MS = 10_000;
/** Insertions pause this long after ENOSPC: another application has filled the disk, and each attempt costs a write. */
const NO_SPACE_PAUSE_MS = 5_000;

const KINDS: Readonly<Record<string, FaultKind>> = {
  ENOENT: "missing",
  ENOTDIR: "missing",
  ESTALE: "missing",
  EIO: "io",
  EUCLEAN: "io",
  ENODATA: "io",
  ENOSPC: "no_space",
  EDQUOT: "no_space",
  EROFS: "read_only",
};

/** Classifies a system error. */
export function faultKind(error: unknown): FaultKind {
  const code = codeOf(error);
  return KINDS[String(code)] ?? "other";
}

/** The times of the last FAULTS_MAX read or write faults. */
class FaultWindow {
  readonly #atMs: number[] = [];

  /** Records a fault. Returns whether there were too many within the window. */
  add(nowMs: number): boolean {
    this.#atMs.push(nowMs);
    if (this.#atMs.length > FAULTS_MAX) this.#atMs.shift();
    return this.#atMs.length === FAULTS_MAX && nowMs - (this.#atMs[0] as number) < FAULTS_WINDOW_MS;
  }
}

export class DiskFaults {
  readonly counts: Partial<Record<FaultKind, number>> = {};
  readonly #path: string;
  readonly #log: Logger;
  #reads = new FaultWindow();
  #writes = new FaultWindow();
  #readsOff: string | null = null;
  #writesOff: string | null = null;
  #stall: string | null = null;
  #pausedUntilMs = 0;
  #loggedAtMs = Number.NEGATIVE_INFINITY;
  #notLogged = 0;

  /** @param path of the pool, for the log */
  constructor(path: string, log: Logger) {
    this.#path = path;
    this.#log = log;
  }

  get canRead(): boolean {
    return this.#readsOff === null && this.#stall === null;
  }

  /** Whether insertions are allowed now. */
  get canWrite(): boolean {
    return this.#writesOff === null && this.canRead && (this.#pausedUntilMs === 0 || performance.now() >= this.#pausedUntilMs);
  }

  /** Why reads or writes are disabled, or null. */
  get outOfUse(): string | null {
    return this.#readsOff ?? this.#stall ?? this.#writesOff;
  }

  /** A read failed, or gave wrong bytes. */
  onRead(kind: FaultKind, detail: string): void {
    const nowMs = this.#note(kind, detail);
    if (this.#readsOff !== null || !this.#reads.add(nowMs)) return;
    this.#readsOff = `too many faults (${detail})`;
    this.#log.warn({ path: this.#path, faults: this.counts }, `the disk cache is disabled for this session: ${detail}`);
  }

  /** The disk is not used until onResponsive(). */
  onStall(detail: string): void {
    this.counts.timeout = (this.counts.timeout ?? 0) + 1;
    this.#stall = detail;
    this.#log.warn({ path: this.#path, faults: this.counts }, `${detail}; reading from the storage node until it responds`);
  }

  onResponsive(): void {
    this.#stall = null;
    this.#log.info({ path: this.#path }, "the cache disk responds again");
  }

  /** The pool or a dataset was restored. Its loss explains the faults so far. */
  onRestored(): void {
    this.#readsOff = null;
    this.#writesOff = null;
    this.#reads = new FaultWindow();
    this.#writes = new FaultWindow();
  }

  /** A write or delete failed. */
  onWrite(kind: FaultKind, detail: string): void {
    const nowMs = this.#note(kind, detail);
    if (kind === "no_space") this.#pausedUntilMs = nowMs + NO_SPACE_PAUSE_MS;
    // A full disk can get free space again, but a read-only one stays so.
    if (this.#writesOff !== null || kind === "no_space") return;
    if (!this.#writes.add(nowMs) && kind !== "read_only") return;
    this.#writesOff = `writes are disabled: too many faults (${detail})`;
    this.#log.warn({ path: this.#path, faults: this.counts }, `writes to the disk cache are disabled for this session: ${detail}`);
  }

  #note(kind: FaultKind, detail: string): number {
    this.counts[kind] = (this.counts[kind] ?? 0) + 1;
    const nowMs = performance.now();
    if (nowMs - this.#loggedAtMs < LOG_INTERVAL_MS) {
      this.#notLogged++;
      return nowMs;
    }
    const more = this.#notLogged === 0 ? "" : ` (and ${this.#notLogged} more since the last such line)`;
    this.#log.warn({ path: this.#path, kind, faults: this.counts }, `disk cache: ${detail}; reading from the storage node instead${more}`);
    this.#loggedAtMs = nowMs;
    this.#notLogged = 0;
    return nowMs;
  }
}
