/** Replacements for a spread into a call, which throws a RangeError above some 638,000 arguments. Biome rejects such spreads. */

export function pushAll<T>(target: T[], items: Iterable<T>): void {
  for (const item of items) target.push(item);
}
