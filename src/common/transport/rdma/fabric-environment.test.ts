import { expect, test } from "bun:test";
import { libfabricEnvironment } from "./fabric-environment.ts";

test.each([
  ["target", 4_194_303, "16"],
  ["initiator", 4_194_303, undefined],
  ["initiator", null, undefined],
  ["initiator", 32_767, "111"],
] as const)("FI_UNIVERSE_SIZE of a %s whose devices hold %p completions is %p", (role, queueMax, universe) => {
  expect(libfabricEnvironment(role, () => queueMax).FI_UNIVERSE_SIZE).toBe(universe as string);
});
