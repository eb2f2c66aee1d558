/** Formats rates as a table with fixed-width columns under group headings. */
import type { Rates } from "./rates.ts";

/** Formats a number in five characters at most, such as "1.2K" or "340M". */
export function shortNumber(value: number, base: 1_000 | 1_024): string {
  const units = ["", "K", "M", "G", "T", "P"];
  let [power, rest] = [0, value];
  // 999.5 would be shown with four digits.
  while (rest >= 999.5 && power < units.length - 1) {
    rest /= base;
    power++;
  }
  return `${rest.toFixed(rest >= 9.95 || rest === 0 || (power === 0 && Number.isInteger(rest)) ? 0 : 1)}${units[power]}`;
}

/** Formats a duration in milliseconds, as JuiceFS does. */
function milliseconds(seconds: number | null): string {
  if (seconds === null) return "-";
  const ms = seconds * 1_000;
  return ms >= 99.95 ? ms.toFixed(0) : ms.toFixed(ms >= 9.995 ? 1 : 2);
}

interface Column {
  readonly name: string;
  readonly text: (rates: Rates) => string;
}

const bytes = (value: number): string => shortNumber(value, 1_024);
const WIDTH = 6;

const GROUPS: readonly { readonly name: string; readonly columns: readonly Column[] }[] = [
  {
    name: "client",
    columns: [
      { name: "cpu%", text: ({ cpu }) => (cpu * 100).toFixed(0) },
      { name: "mem", text: ({ memoryBytes }) => bytes(memoryBytes) },
      { name: "dirty", text: ({ dirtyBytes }) => bytes(dirtyBytes) },
    ],
  },
  {
    name: "fuse",
    columns: [
      { name: "ops", text: ({ fuseOperations }) => shortNumber(Math.round(fuseOperations), 1_000) },
      { name: "ms", text: ({ fuseSeconds }) => milliseconds(fuseSeconds) },
      { name: "read", text: ({ readBytes }) => bytes(readBytes) },
      { name: "write", text: ({ writtenBytes }) => bytes(writtenBytes) },
    ],
  },
  {
    name: "node",
    columns: [
      { name: "ops", text: ({ nodeRequests }) => shortNumber(Math.round(nodeRequests), 1_000) },
      { name: "ms", text: ({ nodeSeconds }) => milliseconds(nodeSeconds) },
      { name: "data", text: ({ transferBytes }) => bytes(transferBytes) },
    ],
  },
  {
    name: "cache",
    columns: [
      { name: "hit%", text: ({ hitShare }) => (hitShare === null ? "-" : (hitShare * 100).toFixed(0)) },
      { name: "disk", text: ({ diskReadBytes }) => bytes(diskReadBytes) },
    ],
  },
];

function centered(text: string, width: number, filler: string): string {
  const before = Math.floor((width - text.length) / 2);
  return filler.repeat(before) + text + filler.repeat(width - text.length - before);
}

const line = (cell: (column: Column) => string): string =>
  GROUPS.map(({ columns }) => columns.map((column) => cell(column).padStart(WIDTH)).join("")).join(" |");

export function headerLines(): string[] {
  // Each group but the first has the bar's space before it.
  const groups = GROUPS.map(({ name, columns }) => ` ${centered(name, columns.length * WIDTH - 1, "-")}`);
  return [groups.join(" |"), line(({ name }) => name)];
}

export function rateLine(rates: Rates): string {
  return line(({ text }) => text(rates));
}
