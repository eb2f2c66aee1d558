/** No command, flag, option, variable, JSON field, route, metric or exit status of the last release disappears. Additions pass. */

import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { RELEASE } from "../support/releases.ts";
import { cleanUp, KISEKI } from "../support/resources.ts";
import { LIST, listed, OBSERVE_TIMEOUT_MS, observe } from "./surface.ts";

afterAll(cleanUp);

test("surface.txt is that of the last release", () => {
  expect(readFileSync(LIST, "utf8")).toStartWith(`# The interface of release ${RELEASE.version},`);
});

test(
  "every entry of surface.txt exists in the running binary",
  async () => {
    const { entries, skipped } = await observe(KISEKI);
    const promised = listed();
    expect(promised).toContain("command kiseki mount");
    expect(
      promised.filter((entry) => !entries.has(entry)),
      skipped,
    ).toEqual([]);
  },
  OBSERVE_TIMEOUT_MS,
);
