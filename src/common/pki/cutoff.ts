/**
 * A cutoff revokes all of a tenant's earlier certificates, also those that no node has recorded (`kiseki tenant revoke --all`).
 * It is a number, and the serial number of each later certificate ends with it. So no clock decides which certificates are earlier.
 */
import { randomInt } from "node:crypto";

/** The length of a cutoff in hexadecimal digits. It leaves 78 random bits in a serial number. */
const CUTOFF_DIGITS = 12;
const RANDOM_STEP_MAX_MS = 1_000_000;
/** A cutoff is a time. Fewer than 1 in 400 random serial numbers end with one that is within ten years of now. */
const PLAUSIBLE_MS = 10 * 365 * 86_400_000;
const CUTOFF_LINE = /^# revoked-all=([^\s,]+),([0-9a-f]{12});\s*$/;

export interface Cutoff {
  readonly tenant: string;
  readonly suffix: string;
}

/**
 * A number above `previous`, which is the time in milliseconds unless the clock is behind. A counter would repeat its values after the
 * restore of a backup.
 */
export function laterThan(previous: number): number {
  const nowMs = Date.now();
  return nowMs > previous ? nowMs : previous + randomInt(1, RANDOM_STEP_MAX_MS);
}

/** Creates a later cutoff than `previous`, which is the suffix of the tenant's newest cutoff, or empty. */
export function nextCutoff(tenant: string, previous: string): Cutoff {
  const number = laterThan(Number.parseInt(previous || "0", 16));
  return { tenant, suffix: number.toString(16).padStart(CUTOFF_DIGITS, "0") };
}

/** The suffix of the cutoff after which a certificate was issued. null: its end is no plausible time, and so is random. */
export function cutoffIn(serial: string): string | null {
  const suffix = serial.slice(-CUTOFF_DIGITS).toLowerCase();
  return suffix.length === CUTOFF_DIGITS && Math.abs(Number.parseInt(suffix, 16) - Date.now()) < PLAUSIBLE_MS ? suffix : null;
}

/** The cutoff's name, and its line in pki/revoked. */
export function cutoffEntry({ tenant, suffix }: Cutoff): [name: string, line: string] {
  return [`cutoff-${suffix}-${tenant}`, `# revoked-all=${tenant},${suffix};`];
}

/** The cutoff in a cutoff line, or null for any other line of pki/revoked. */
export function parseCutoff(line: string): Cutoff | null {
  const [, tenant, suffix] = CUTOFF_LINE.exec(line) ?? [];
  return tenant === undefined || suffix === undefined ? null : { tenant, suffix };
}

/** The newest cutoff of each tenant among lines of pki/revoked. */
export class Cutoffs {
  readonly #suffixes = new Map<string, string>();

  constructor(lines: Iterable<string> = []) {
    for (const line of lines) this.add(line);
  }

  add(line: string): void {
    const cutoff = parseCutoff(line);
    if (cutoff !== null && cutoff.suffix > this.suffixOf(cutoff.tenant)) this.#suffixes.set(cutoff.tenant, cutoff.suffix);
  }

  /** The end of the serial number of each new certificate. Empty if the tenant has no cutoff. */
  suffixOf(tenant: string): string {
    return this.#suffixes.get(tenant) ?? "";
  }

  covers(tenant: string, serial: string): boolean {
    return !serial.toLowerCase().endsWith(this.suffixOf(tenant));
  }
}
