/** Measured values, and the statistics of them. */
import type { Row } from "./scenario.ts";

/** One value for each turn, by subject. The values at one index were measured within seconds of each other. */
export type Samples = Record<string, readonly number[]>;

export interface RowResult extends Row {
  readonly values: Samples;
  /** The values of the binaries that --against names, by their labels. */
  readonly against: Record<string, Samples>;
}

export interface Measured {
  readonly name: string;
  /** The subject whose figures are printed. Without `hasVariantFigures`, every other subject has only ratios. */
  readonly base: string;
  /** The other filesystems, and the other configurations of kiseki. */
  readonly peers: readonly string[];
  readonly variants: readonly string[];
  /** Whether the base's figures are left out, because another table has those of the same workloads. */
  readonly hasOnlyRatios: boolean;
  readonly hasVariantFigures: boolean;
  readonly rows: readonly RowResult[];
}

/** A median with its quartiles. All three are NaN if there are no values. */
export interface Quartiles {
  readonly low: number;
  readonly median: number;
  readonly high: number;
}

/** The rows that count for a mean: those in which more is better, and each job only once. */
export function speedsOf(table: Measured): Measured {
  return { ...table, rows: table.rows.filter(({ unit, isRepeat = false }) => unit.endsWith("/s") && !isRepeat) };
}

export function quartilesOf(values: readonly number[] = []): Quartiles {
  const sorted = values.toSorted((a, b) => a - b);
  const at = (fraction: number): number => {
    const position = fraction * (sorted.length - 1);
    const [below = Number.NaN, above = Number.NaN] = [sorted[Math.floor(position)], sorted[Math.ceil(position)]];
    // The logarithm of a ratio of 0 is infinite, so a difference of two values could be NaN.
    return below === above ? below : below * (1 - (position % 1)) + above * (position % 1);
  };
  return { low: at(0.25), median: at(0.5), high: at(0.75) };
}

/** The quartiles of the ratios within each turn. They are taken of logarithms, so that swapping the subjects gives the inverse. */
export function pairedRatio(these: readonly number[] = [], those: readonly number[] = []): Quartiles {
  const logs = these.length === those.length ? these.map((value, turn) => Math.log(value / (those[turn] ?? Number.NaN))) : [];
  const { low, median, high } = quartilesOf(logs);
  return { low: Math.exp(low), median: Math.exp(median), high: Math.exp(high) };
}

export function isMeasured({ median }: Quartiles): boolean {
  return !Number.isNaN(median);
}

/** The geometric means of the rows' medians, and of their quartiles. */
export function meanOf(ratios: readonly Quartiles[]): Quartiles {
  const mean = (key: keyof Quartiles): number => Math.exp(ratios.reduce((sum, ratio) => sum + Math.log(ratio[key]), 0) / ratios.length);
  return { low: mean("low"), median: mean("median"), high: mean("high") };
}
