/**
 * The same random operations on a mount and on a local directory. Results, errnos, content and attributes must match on that mount, on a
 * second mount, and after a remount.
 * KISEKI_TEST_OPS sets the number of operations. KISEKI_TEST_SEED selects them.
 */
import { afterAll, test } from "bun:test";
import { anyOperation, SETUP } from "../random/operations.ts";
import { expectSameAsLocal, timeoutMs } from "../random/same-as-local.ts";
import { OPERATIONS } from "../random/settings.ts";
import { cleanUp } from "../support/harness.ts";

afterAll(cleanUp);

test(
  `[LOCAL-1, BUFFER-4, ATTR-7] ${OPERATIONS} random operations behave as on a local filesystem`,
  () =>
    expectSameAsLocal({
      suite: "model",
      operations: OPERATIONS,
      sequenceMax: 150,
      setup: SETUP,
      anyOperation,
      mountArgs: ["-o", "allow_other"],
    }),
  timeoutMs(OPERATIONS),
);
