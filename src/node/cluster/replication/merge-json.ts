/** Three-way merge of JSON documents, field by field. */

type Fields = Record<string, unknown>;

function isFields(value: unknown): value is Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Applies the changes from `base` to `winner` and to `other`. Where both change one value, `winner` decides. undefined is an absent value. */
export function mergeJson(base: unknown, winner: unknown, other: unknown): unknown {
  if (Bun.deepEquals(winner, base)) return other;
  if (Bun.deepEquals(other, base)) return winner;
  // An object is deleted with its last field, which must not take the other side's new fields along.
  const sides = [base, winner, other].map((side) => side ?? {});
  if (!sides.every(isFields)) return winner;
  const [ofBase, ofWinner, ofOther] = sides.map((side) => new Map(Object.entries(side)));
  const names = new Set([...(ofOther?.keys() ?? []), ...(ofWinner?.keys() ?? [])]);
  const merged = [...names].map((name) => [name, mergeJson(ofBase?.get(name), ofWinner?.get(name), ofOther?.get(name))] as const);
  const fields = merged.filter(([, value]) => value !== undefined);
  return fields.length === 0 && (winner === undefined || other === undefined) ? undefined : Object.fromEntries(fields);
}
