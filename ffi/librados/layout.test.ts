// @needs librados-dev
/** Checks every offset, size and constant of layout.ts against the installed header, with a C compiler. */
import { expect, test } from "bun:test";
import { compiled, expressions } from "../test-layout.ts";
import * as layout from "./layout.ts";

test("layout.ts agrees with the installed librados header", async () => {
  // The header gives this struct only a typedef.
  const wanted = new Map([...expressions(layout)].map(([name, value]) => [name.replace("struct ", ""), value]));
  expect(wanted.size).toBe(9);
  expect(await compiled("#include <rados/librados.h>", wanted.keys())).toEqual(wanted);
});
