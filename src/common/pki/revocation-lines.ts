/**
 * The records of pki/revoked, one on each line. A cluster stores each line under its name in etcd.
 *
 *     SERIAL TENANT TIME            a revoked certificate; named by its serial number
 *     SERIAL TENANT until=SECONDS;  a revoked grant, with its expiry in Unix time
 *     # grants-expired=SECONDS;     the horizon
 *     # revoked-all=TENANT,SUFFIX;  a cutoff: see cutoff.ts
 *
 * The horizon replaces the revocations of all grants that expire up to it. A node refuses those grants whatever its clock says.
 * Blank lines and other comments are allowed. Any other line may be a mistyped revocation.
 */
import { SERIAL_PATTERN } from "#common/protocol/messages/grants.ts";
import { cutoffEntry, parseCutoff } from "./cutoff.ts";

/** The closing mark shows that a full disk has not cut off digits. */
const UNTIL = / until=(\d+);\s*$/;
/** The start of a line that kiseki has written. Most lines need no other check. */
const PLAIN = /^[0-9a-f]{2,40} /;
/** A part of a serial number as kiseki creates them, with 32 digits of which the first is 4 to 7 (certificates.ts). */
const SERIAL_START = /^[4-7][0-9a-f]{0,30}$/;
const HORIZON = /^# grants-expired=(\d+);\s*$/;

/** Lines by their names. */
export type Revocations = ReadonlyMap<string, string>;

export interface ParsedRevocations {
  readonly lines: Map<string, string>;
  /** Names the first line that is not understood; null: there is none. */
  readonly malformed: string | null;
}

/** A serial number as certificates and lists print it: lower case, without colons. Returns null if `text` is no serial number. */
export function parseSerial(text: string): string | null {
  const serial = text.replaceAll(":", "").toLowerCase();
  return SERIAL_PATTERN.test(serial) ? serial : null;
}

/** Formats a line of pki/revoked. `expiresMs` is the expiry of a grant. Any other certificate stays revoked for good. */
export function revocationLine(serial: string, tenant: string, expiresMs?: number): string {
  return `${serial} ${tenant} ${expiresMs === undefined ? new Date().toISOString() : `until=${Math.ceil(expiresMs / 1_000)};`}`;
}

export function horizonLine(horizonMs: number): string {
  return `# grants-expired=${horizonMs / 1_000};`;
}

/** The time in a horizon line, in ms since the epoch; 0 for any other line. */
export function horizonOf(line: string): number {
  return Number(HORIZON.exec(line)?.[1] ?? 0) * 1_000;
}

/** The expiry of a revoked grant, in ms since the epoch; infinite for any other line. */
export function expiryOf(line: string): number {
  return Number(UNTIL.exec(line)?.[1] ?? Number.POSITIVE_INFINITY) * 1_000;
}

/** Whether the line revokes one certificate, unlike a horizon or a cutoff. */
export function namesSerial(line: string): boolean {
  return !line.startsWith("#");
}

/** Whether this horizon makes the line unnecessary. */
export function isSuperseded(line: string, horizonMs: number): boolean {
  return expiryOf(line) <= horizonMs || (HORIZON.test(line) && horizonOf(line) < horizonMs);
}

/** The first word of a line, without a prefix such as openssl prints: "serial=5C3F...". */
function firstWord(line: string): string {
  return (line.trim().split(/[\s,;#]/, 1)[0] ?? "").replace(/^(?:serial=|0x)/i, "");
}

/** `firstLine` is the number of the text's first line in its file. */
export function parseRevocations(text: string, firstLine = 1): ParsedRevocations {
  const lines = new Map<string, string>();
  let malformed: string | null = null;
  const rows = text.split("\n");
  // A read can see a part of an append, and a cluster would keep it for good. Any other last line counts: an editor may omit its newline.
  if (SERIAL_START.test(rows.at(-1) ?? "")) rows.pop();
  for (const [index, line] of rows.entries()) {
    if (PLAIN.test(line)) {
      lines.set(line.slice(0, line.indexOf(" ")), line.trim());
      continue;
    }
    const cutoff = parseCutoff(line);
    if (cutoff !== null) lines.set(...cutoffEntry(cutoff));
    const word = firstWord(line);
    const name = HORIZON.test(line) ? `horizon-${horizonOf(line)}` : parseSerial(word);
    if (name !== null) lines.set(name, line.trim());
    // Hexadecimal digits of any length count: a full disk can cut a line off.
    else if (!/^\s*(?:#|$)/.test(line) && !/^[0-9a-f:]+$/i.test(word))
      malformed ??= `line ${firstLine + index}: expected a serial number in hexadecimal; correct the line, or start it with #`;
  }
  return { lines, malformed };
}

export function textOfLines(lines: Iterable<string>): string {
  return Array.from(lines, (line) => `${line}\n`).join("");
}
