/** The speed of this build as a ratio to that of each binary which --against names. */
import { HEADLINE_ROWS } from "./headline.ts";
import { markdownTable, ratio, withQuartiles } from "./report.ts";
import { isMeasured, type Measured, meanOf, pairedRatio, type Quartiles, speedsOf } from "./results.ts";

interface Pair {
  readonly row: string;
  readonly quartiles: Quartiles;
}

/** One pair for each speed that a subject has measured with both binaries. */
function pairsOf(table: Measured, other: string): Pair[] {
  return speedsOf(table).rows.flatMap(({ name, values, against }) =>
    Object.entries(against[other] ?? {}).map(([subject, those]) => ({
      row: subject === table.base ? name : `${name} (${subject})`,
      quartiles: pairedRatio(values[subject], those),
    })),
  );
}

/** A column for each binary. It has the README's rows, each table's mean, and the mean and extremes of all tables that the binary ran. */
export function progressOf(tables: readonly Measured[]): string {
  const others = [...new Set(tables.flatMap(({ rows }) => rows.flatMap(({ against }) => Object.keys(against))))];
  const lineOf = (label: string, some: readonly Measured[], cellOf: (pairs: readonly Pair[]) => string): string[] => [
    label,
    ...others.map((other) => {
      const pairs = some.flatMap((table) => pairsOf(table, other)).filter(({ quartiles }) => isMeasured(quartiles));
      return cellOf(pairs.sort((a, b) => a.quartiles.median - b.quartiles.median));
    }),
  ];
  const mean = (pairs: readonly Pair[]): string => withQuartiles(meanOf(pairs.map(({ quartiles }) => quartiles)));
  const named = (pair: Pair | undefined): string => (pair === undefined ? "" : `${pair.row} ${ratio(pair.quartiles.median)}`);
  const lines = [
    ...Object.keys(HEADLINE_ROWS).map((name) => lineOf(name, tables, (pairs) => mean(pairs.filter(({ row }) => row === name)))),
    ...tables.map((table) => lineOf(`mean of ${table.name}`, [table], mean)),
    lineOf("mean of all these tables", tables, mean),
    lineOf("lowest row", tables, (pairs) => named(pairs[0])),
    lineOf("highest row", tables, (pairs) => named(pairs.at(-1))),
  ];
  const filled = lines.filter(([, ...cells]) => cells.some((cell) => cell !== ""));
  return markdownTable(["speed as a ratio to", ...others], filled);
}
