/** The speed of this build as a ratio to that of the binary which --against names. */
import { markdownTable } from "./report.ts";
import { geometricMean, type Measured, pairedRatio, speedsOf } from "./results.ts";

/** `omitted`: a subject that does not count. */
export function progressOf(tables: readonly Measured[], other: string, omitted: string): string {
  const pairsOf = (table: Measured): { row: string; ratio: number }[] =>
    speedsOf(table).rows.flatMap(({ name, values, against }) =>
      Object.keys(against)
        .filter((subject) => subject !== omitted)
        .map((subject) => ({ row: name, ratio: pairedRatio(values[subject], against[subject]) })),
    );
  const lineOf = (name: string, some: readonly Measured[]): string[] => {
    const pairs = some.flatMap(pairsOf).sort((a, b) => a.ratio - b.ratio);
    const extremes = [pairs[0], pairs.at(-1)].map((pair) => `${pair?.row} ${pair?.ratio.toFixed(2)}`);
    return [name, geometricMean(pairs.map(({ ratio }) => ratio)).toFixed(2), ...extremes];
  };
  const lines = [...tables.map((table) => lineOf(table.name, [table])), lineOf("all of these", tables)];
  return markdownTable([`speed as a ratio to ${other}`, "geometric mean", "lowest", "highest"], lines);
}
