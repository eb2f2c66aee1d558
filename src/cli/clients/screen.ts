/** Fits the live table to a terminal. A line that wrapped or scrolled would push the busiest clients off the screen. */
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
  for (let textMaxLength = width; ; textMaxLength--) {
    const lines = linesOf(table, top, textMaxLength);
    if (textMaxLength <= TEXT_MIN_LENGTH || lines.every((line) => line.length <= width)) return lines;
  }
}
