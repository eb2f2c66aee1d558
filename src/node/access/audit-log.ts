/**
 * The audit log, DIR/audit.log: one JSON line for each session and each administrative action. The file is opened for each line, so it can be
 * renamed at any time, and commands can append while the node runs. Each peer has its own rate limits, so a flood hides nobody else.
 */
import { existsSync, fstatSync, renameSync, writeFileSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { MIB } from "#common/protocol/limits.ts";

/** The log rotates itself at this size, and keeps OLD_FILES_MAX older files. */
const FILE_MAX_BYTES = 64 * MIB;
const OLD_FILES_MAX = 4;
/** Lines that one peer may cause at once, and each second after that: for each action that succeeds, and for all others together. */
const RATES = { ok: { burst: 2_000, perSecond: 1 }, refused: { burst: 100, perSecond: 0.1 } } as const;
/** Rate limits in memory, about 500 bytes each. Further peers share one for each action. */
const BUCKETS_MAX = 16_384;
const FLUSH_MS = 10_000;
/** Keeps a peer from rotating the log away with few requests. A completed administrative action may list more. */
const LINE_MAX_BYTES = { administration: 16_384, other: 1_024 } as const;
/** Characters of a text in a line that is too long, in the first attempt to shorten it, and for each item of a list. */
const CLIPPED_LENGTH = 256;
const LENGTH_PER_ITEM = 8;
/** A valid serial number is shorter. */
const SERIAL_MAX_LENGTH = 64;

export type AuditedPeer =
  | {
      readonly role: "tenant" | "grant" | "issuer" | "operator";
      readonly tenant: string;
      readonly serial: string;
      readonly label?: string | undefined;
    }
  /** No valid certificate of a tenant. `signed`: it is one of the cluster's CA, such as an expired grant. */
  | { readonly role: "unknown"; readonly serial?: string; readonly signed?: true }
  /** A command on the node's host. */
  | { readonly role: "local"; readonly uid: number; readonly sudoUser?: string | undefined };

export interface AuditEvent {
  readonly who: AuditedPeer;
  /** The peer's HOST:PORT, or the host's name for a local command. */
  readonly from: string;
  readonly action: string;
  readonly details?: object;
  /** The action's result. refused: the peer may not do this. failed: it may, but the action has failed. */
  readonly outcome: "ok" | "refused" | "failed";
  readonly reason?: string;
}

function clipped(value: unknown, length: number): unknown {
  if (typeof value === "string") return value.slice(0, length);
  if (typeof value !== "object" || value === null) return value;
  const count = Math.ceil(length / LENGTH_PER_ITEM);
  if (Array.isArray(value)) return value.slice(0, count).map((item) => clipped(item, length));
  const fields = Object.entries(value).slice(0, length);
  return Object.fromEntries(fields.map(([field, item]) => [field.slice(0, CLIPPED_LENGTH), clipped(item, length)]));
}

/** JSON leaves three line breaks of Unicode unescaped, at which some readers of the log would split a peer's text. */
function jsonLine(value: object): string {
  return JSON.stringify(value).replace(/[\u0085\u2028\u2029]/g, (found) => `\\u${found.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/** Shortens the texts and lists that a peer has chosen until the line fits. Such a line has the field `truncated`. */
function lineOf(event: AuditEvent): string {
  const { who, details, reason, outcome } = event;
  const maxBytes = outcome === "ok" && who.role !== "grant" ? LINE_MAX_BYTES.administration : LINE_MAX_BYTES.other;
  const whole = { time: new Date().toISOString(), ...event };
  const peer = who.role === "unknown" ? clipped(who, SERIAL_MAX_LENGTH) : who;
  let line = jsonLine(whole);
  for (let length = 2 * CLIPPED_LENGTH; length > 0 && Buffer.byteLength(line) > maxBytes;) {
    length >>= 1;
    line = jsonLine({ ...whole, who: peer, details: clipped(details, length), reason: clipped(reason, length), truncated: true });
  }
  return line;
}

/** @throws the system's error */
export function appendAuditLine(path: string, event: AuditEvent & { readonly suppressed?: number }): number {
  using file = closing(openOwned(path, "a"));
  writeFileSync(file.fd, `${lineOf(event)}\n`);
  return fstatSync(file.fd).size;
}

/** Peers of different kinds never share a rate limit. `identity` is null if a peer could have any number of them, or of addresses. */
function classify(who: AuditedPeer): { kind: string; identity: string | null } {
  if (who.role === "local") return { kind: who.role, identity: null };
  // An operator has a new certificate for each command.
  if (who.role !== "unknown") return { kind: who.role, identity: who.role === "operator" ? who.tenant : who.serial };
  if (who.serial === undefined) return { kind: "no certificate", identity: null };
  return who.signed ? { kind: "invalid certificate", identity: who.serial } : { kind: "foreign certificate", identity: null };
}

interface Bucket {
  readonly rate: (typeof RATES)[keyof typeof RATES];
  tokens: number;
  refilledAtMs: number;
  suppressed: number;
  last: AuditEvent;
}

export class AuditLog {
  readonly #path: string;
  readonly #fileMaxBytes: number;
  readonly #onError: (error: unknown) => void;
  readonly #buckets = new Map<string, Bucket>();
  #isFailing = false;

  /** `onError` is called once for each run of failed writes. The node keeps serving. */
  constructor(path: string, onError: (error: unknown) => void, fileMaxBytes = FILE_MAX_BYTES) {
    this.#path = path;
    this.#onError = onError;
    this.#fileMaxBytes = fileMaxBytes;
  }

  /** Reports suppressed lines regularly, and at the stop. */
  start(stopping: AbortSignal): void {
    const timer = setInterval(() => this.#flush(), FLUSH_MS).unref();
    stopping.addEventListener("abort", () => {
      clearInterval(timer);
      this.#flush();
    });
  }

  write(event: AuditEvent): void {
    const bucket = this.#bucketOf(event);
    if (refill(bucket) >= 1) {
      bucket.tokens--;
      this.#append(event);
      return;
    }
    bucket.suppressed++;
    bucket.last = event;
  }

  #bucketOf(event: AuditEvent): Bucket {
    const { who, from, action, outcome } = event;
    const { kind, identity } = classify(who);
    const shared = outcome === "ok" ? `${kind} ${action}` : kind;
    const own = identity === null ? shared : `${shared} ${identity} ${from.slice(0, from.lastIndexOf(":"))}`;
    const key = this.#buckets.has(own) || this.#buckets.size < BUCKETS_MAX ? own : shared;
    const rate = outcome === "ok" ? RATES.ok : RATES.refused;
    const bucket = this.#buckets.get(key) ?? { rate, tokens: rate.burst, refilledAtMs: performance.now(), suppressed: 0, last: event };
    this.#buckets.set(key, bucket);
    return bucket;
  }

  /** Writes the last suppressed line of each peer and action, with their number. */
  #flush(): void {
    for (const [key, bucket] of this.#buckets) {
      if (bucket.suppressed > 0) this.#append({ ...bucket.last, suppressed: bucket.suppressed });
      else if (refill(bucket) === bucket.rate.burst) this.#buckets.delete(key);
      bucket.suppressed = 0;
    }
  }

  #append(event: Parameters<typeof appendAuditLine>[1]): void {
    try {
      if (appendAuditLine(this.#path, event) >= this.#fileMaxBytes) this.#rotate();
      this.#isFailing = false;
    } catch (error) {
      if (!this.#isFailing) this.#onError(error);
      this.#isFailing = true;
    }
  }

  #rotate(): void {
    for (let age = OLD_FILES_MAX; age >= 1; age--) {
      const newer = age === 1 ? this.#path : `${this.#path}.${age - 1}`;
      if (existsSync(newer)) renameSync(newer, `${this.#path}.${age}`);
    }
  }
}

function refill(bucket: Bucket): number {
  const nowMs = performance.now();
  bucket.tokens = Math.min(bucket.rate.burst, bucket.tokens + ((nowMs - bucket.refilledAtMs) / 1_000) * bucket.rate.perSecond);
  bucket.refilledAtMs = nowMs;
  return bucket.tokens;
}
