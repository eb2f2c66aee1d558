import { expect, test } from "bun:test";
import { withoutPoolIds } from "./hide-ids.ts";

const ID = "0123456789abcdef01234567deadbeef";

test("each id in a path is removed", () => {
  expect(withoutPoolIds(`rename '/k/build/t/${ID}' -> '/k/${ID}.report'`)).toBe("rename '/k/build/t/...' -> '/k/....report'");
});

test("other hexadecimal names stay", () => {
  const message = `volume csi-${ID}: /train/${ID}${ID}`;
  expect(withoutPoolIds(message)).toBe(message);
});
