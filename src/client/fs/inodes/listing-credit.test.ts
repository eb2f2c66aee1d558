import { expect, test } from "bun:test";
import { ListingCredit } from "./listing-credit.ts";

test("lookups keep listing directories whose entries they use, and otherwise list a fraction of an entry for each miss", () => {
  const listings = (hitsEach: number): number => {
    const credit = new ListingCredit();
    let count = 0;
    for (let miss = 0; miss < 10_000; miss++) {
      credit.lookedUp(false);
      if (!credit.take(500)) continue;
      count++;
      for (let hit = 0; hit < hitsEach; hit++) credit.lookedUp(true);
    }
    return count;
  };
  expect(listings(250)).toBe(10_000);
  expect(listings(0)).toBeLessThan(140);
});
