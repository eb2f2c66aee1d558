import { expect, test } from "bun:test";
import { withoutPoolIds } from "./hide-ids.ts";

const ID = "0123456789abcdef01234567deadbeef";

test("each id in a path keeps only its last digits", () => {
  expect(withoutPoolIds(`rename '/k/build/t/${ID}' -> '/k/${ID}.report'`)).toBe(
    "rename '/k/build/t/...deadbeef' -> '/k/...deadbeef.report'",
  );
});

test("other hexadecimal names stay", () => {
  const message = `volume csi-${ID}: /train/${ID}${ID}`;
  expect(withoutPoolIds(message)).toBe(message);
});
