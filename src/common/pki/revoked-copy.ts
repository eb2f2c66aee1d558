/**
 * DIR/pki/revoked.copy: the lines of pki/revoked as kiseki has last seen them, each followed by a tab and its checksum. Operators and
 * earlier releases change only pki/revoked, so the comparison of the two tells their changes from corruption.
 *
 * The copy is written after pki/revoked, and is not synced: a line that it lacks, or that fails its checksum, is copied again.
 */
import { appendFileSync, closeSync, readFileSync, statSync } from "node:fs";
import { discard } from "#common/discard.ts";
import { openOwned } from "#common/process/owned-file.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { expiryOf, horizonOf, isSuperseded, namesSerial, parseRevocations, type Revocations, textOfLines } from "./revocation-lines.ts";

/** Half of a serial number as kiseki creates them (certificates.ts). One corrupt byte leaves the other half intact. */
const HALF_DIGITS = 16;
const DIGITS = new RegExp(`[0-9a-f]{${HALF_DIGITS},}`, "g");
const COMMENTED_OUT = /^[ \t]*#[ \t]*(?:serial=|0x)?[0-9a-f]+/gm;

const copyPath = (path: string): string => `${path}.copy`;
const rowOf = (line: string): string => `${line}\t${Bun.hash.crc32(line)}`;

/** The intact lines of the copy of the list at `path`. `pattern` selects rows. */
export function readCopy(path: string, pattern = /[^\n]+/g): Revocations {
  try {
    const rows = readFileSync(copyPath(path), "utf8").match(pattern) ?? [];
    const lineOf = (row: string): string => row.slice(0, row.lastIndexOf("\t"));
    return parseRevocations(textOfLines(rows.filter((row) => rowOf(lineOf(row)) === row).map(lineOf))).lines;
  } catch (error) {
    // The list itself is enough, as after an upgrade.
    discard(error);
    return new Map();
  }
}

/** Appends to the copy, or replaces it. Returns false if the disk refuses: the list itself is enough. */
export function writeCopy(path: string, lines: Iterable<string>, how: "append" | "replace"): boolean {
  const text = textOfLines(Array.from(lines, rowOf));
  try {
    if (how === "replace") return replaceFileSync(copyPath(path), text, { mode: "owned", isTransient: true });
    using held = new DisposableStack();
    appendFileSync(held.adopt(openOwned(copyPath(path), "a"), closeSync), text);
    return true;
  } catch (error) {
    discard(error);
    return false;
  }
}

/** Whether the list was written after its copy. Corruption changes no modification time. */
export function isEdited(path: string): boolean {
  const timeOf = (file: string): bigint => statSync(file, { bigint: true, throwIfNoEntry: false })?.mtimeNs ?? 0n;
  return timeOf(path) > timeOf(copyPath(path));
}

/** Nobody types a horizon or a cutoff, so one that differs from a known one in a single character is corrupt. It could refuse everyone. */
export function isFalseMark(line: string, marks: readonly string[]): boolean {
  const differences = (mark: string): number => [...mark].filter((character, i) => character !== line[i]).length;
  return !namesSerial(line) && !marks.includes(line) && marks.some((mark) => mark.length === line.length && differences(mark) === 1);
}

/** The horizons and cutoffs among the lines. */
export function marksOf(lines: Revocations): string[] {
  return [...lines.values().filter((line) => !namesSerial(line))];
}

/** Returns a test of whether the text has a part of a serial number, outside its known lines. */
function remainsIn(text: string, known: Revocations): (serial: string) => boolean {
  const runs = text.toLowerCase().replaceAll(":", "").replace(COMMENTED_OUT, "").match(DIGITS) ?? [];
  const halves = (digits: string): string[] => [digits.slice(0, HALF_DIGITS), digits.slice(-HALF_DIGITS)];
  const found = new Set(runs.filter((digits) => !known.has(digits)).flatMap(halves));
  return (serial) => halves(serial).some((half) => found.has(half));
}

/** Whether `known` was read before an append wrote the expiry of `line`. A corrupt newline also extends a line, but by another serial number. */
export function completes(line: string, known: string): boolean {
  return expiryOf(line) < expiryOf(known) && line.startsWith(known) && line.slice(known.length).search(DIGITS) < 0;
}

export interface Comparison {
  /** The revocations that are in force. */
  readonly lines: Map<string, string>;
  /** Those among them that the list has lost, or has in a corrupt form. */
  readonly lost: Revocations;
  /** The known revocations that an operator has deleted or commented out. */
  readonly deleted: Revocations;
}

/** Compares the `known` revocations with those `found` in the list's `text`. Only with `mayDelete` can an absence be an operator's wish. */
export function compare(known: Revocations, found: Revocations, text: string, mayDelete: boolean): Comparison {
  const marks = marksOf(known);
  const lines = new Map(found.entries().filter(([, line]) => !isFalseMark(line, marks)));
  const horizonMs = [...marks, ...marksOf(lines)].reduce((newest, line) => Math.max(newest, horizonOf(line)), 0);
  const [lost, deleted] = [new Map<string, string>(), new Map<string, string>()];
  let hasRemains: ((serial: string) => boolean) | undefined;
  for (const [name, line] of known) {
    const listed = lines.get(name);
    if (listed === line || completes(listed ?? "", line)) continue;
    if (listed === undefined && isSuperseded(line, horizonMs)) continue;
    if (listed === undefined && mayDelete && namesSerial(line)) {
      hasRemains ??= remainsIn(text, new Map(known.entries().filter(([other]) => found.has(other))));
      if (!hasRemains(name)) {
        deleted.set(name, line);
        continue;
      }
    }
    // The known expiry counts: with an earlier one, the line would be pruned while its grant is valid.
    if (listed === undefined || (Number.isFinite(expiryOf(line)) && expiryOf(listed) !== expiryOf(line))) lost.set(name, line);
    lines.set(name, line);
  }
  return { lines, lost, deleted };
}
