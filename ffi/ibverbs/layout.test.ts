// @needs libibverbs-dev
/** Checks every offset, size and constant of layout.ts against the installed header, with a C compiler. */
import { expect, test } from "bun:test";
import { compiled, expressions } from "../test-layout.ts";
import * as layout from "./layout.ts";

test("layout.ts agrees with the installed libibverbs header", async () => {
  const wanted = expressions(layout);
  expect(wanted.size).toBeGreaterThan(80);
  expect(await compiled("#include <infiniband/verbs.h>", wanted.keys())).toEqual(wanted);
});
