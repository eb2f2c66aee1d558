/** Measured values, and the statistics of them. */
import type { Row } from "./scenario.ts";

/** One value for each round, by subject. */
type Samples = Record<string, readonly number[]>;

export interface RowResult extends Row {
  readonly values: Samples;
  /** Of the binary that --against names. */
  readonly against: Samples;
}

export interface Measured {
  readonly name: string;
  /** Ratios are to the first. */
  readonly subjects: readonly string[];
  readonly rows: readonly RowResult[];
}

/** Only the rows in which more is better. */
export function speedsOf(table: Measured): Measured {
  return { ...table, rows: table.rows.filter(({ unit }) => unit.endsWith("/s")) };
}

/** NaN without values. Unlike a median, the mean of the ratios within each round equals the ratio of the means. */
export function geometricMean(values: readonly number[] = []): number {
  return Math.exp(values.reduce((sum, value) => sum + Math.log(value), 0) / values.length);
}

/** The mean of the ratios within each round. NaN if either did not run. */
export function pairedRatio(these: readonly number[] = [], those: readonly number[] = []): number {
  return geometricMean(these) / geometricMean(those);
}

/** From the lowest to the highest value, as a part of the mean. */
export function spread(values: readonly number[] = []): number {
  return (Math.max(...values) - Math.min(...values)) / geometricMean(values);
}
