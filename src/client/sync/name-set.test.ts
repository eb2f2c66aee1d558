import { expect, test } from "bun:test";
import { NameSet } from "./name-set.ts";

test("a set has exactly its names, also those that were added after a search", () => {
  const names = Array.from({ length: 1_000 }, (_, i) => `name-${i}`);
  const [all, part] = [new NameSet(), new NameSet()];
  for (const name of names.toReversed()) all.add(name);
  let count = 0;
  for (const end of [0, 1, 17, 999, 1_000]) {
    while (count < end) part.add(names[count++]);
    expect(names.filter((name) => part.has(name))).toEqual(names.slice(0, end));
    expect([part.isSubsetOf(all), all.isSubsetOf(part)]).toEqual([true, end === names.length]);
  }
});
