/** Fits the live table to a terminal. A line that wrapped or scrolled would push the busiest clients off the screen. */
import { isIP } from "node:net";
import { jobOf } from "./groups.ts";
import { linesOf, type Table } from "./tables.ts";

/** The size of a terminal that does not report one. */
const DEFAULT_SIZE = { columns: 80, rows: 24 };
/** A name that is shortened further cannot be recognized. */
const TEXT_MIN_LENGTH = 9;
/** The waits for locks get at most this share of the rows. */
const LOCKS_PART = 0.2;
/** A table has a blank line above it, a header, and a line for its omitted rows. */
const TABLE_FRAME_ROWS = 3;

/** ECMA-48 CUP, EL and ED. Overwriting each line, instead of clearing the screen first, avoids flicker. */
const HOME = "\x1b[H";
const ERASE_LINE = "\x1b[K";
const ERASE_BELOW = "\x1b[J";
/** DECAWM makes the terminal cut the lines that are still too long. */
const NO_WRAP = "\x1b[?7l";
const WRAP = "\x1b[?7h";

export function screenOf(heading: readonly string[], table: Table, locks: Table, top: number, size: typeof DEFAULT_SIZE): string {
  const { columns, rows } = size.columns > 0 && size.rows > 0 ? size : DEFAULT_SIZE;
  const below = locks.rows.length === 0 ? [] : ["", ...fitted(locks, Math.floor(rows * LOCKS_PART), columns)];
  // The cursor rests on the last row.
  const usable = rows - 1;
  const fitting = Math.max(1, usable - heading.length - below.length - TABLE_FRAME_ROWS);
  const lines = [...heading, "", ...fitted(table, Math.min(top, fitting), columns), ...below].slice(0, usable);
  return `${HOME}${NO_WRAP}${lines.map((line) => `${ERASE_LINE}${line}\n`).join("")}${ERASE_BELOW}${WRAP}`;
}

function fitted(table: Table, top: number, width: number): string[] {
  const fits = (lines: readonly string[]): boolean => lines.every((line) => line.length <= width);
  const narrow = fits(linesOf(table, top)) ? table : withoutRepeats(table);
  for (let textMaxLength = width; ; textMaxLength--) {
    const lines = linesOf(narrow, top, textMaxLength);
    if (textMaxLength <= TEXT_MIN_LENGTH || fits(lines)) return lines;
  }
}

/** Omits what tells no rows apart: the domains of hosts, the machine in a label that has its host next to it, and the only tenant. */
function withoutRepeats({ header, rows }: Table): Table {
  const distinct = (column: number, form = (cell: string): string => cell): number =>
    new Set(rows.map((row) => form(row[column] ?? ""))).size;
  const forms = header.map((title, column) => {
    if (title === "HOST") return distinct(column, withoutDomain) === distinct(column) ? withoutDomain : null;
    return header[column + 1] === "HOST" ? jobOf : null;
  });
  const tenant = header.indexOf("TENANT");
  const omitted = distinct(tenant) === 1 ? tenant : -1;
  const isShown = (_: string, column: number): boolean => column !== omitted;
  return {
    header: header.filter(isShown),
    rows: rows.map((row) => row.map((cell, column) => forms[column]?.(cell) ?? cell).filter(isShown)),
  };
}

function withoutDomain(host: string): string {
  return isIP(host) === 0 ? host.replace(/\..*/, "") : host;
}
