/**
 * Random operations on a local directory and through several mounts of one namespace, each through a random mount. With the kernel's caches
 * off, leases keep every reply current, so the mounts behave as one local filesystem.
 * Each test runs an eighth of KISEKI_TEST_OPS. KISEKI_TEST_SEED selects the operations.
 */
import { afterEach, test } from "bun:test";
import { MountsModel } from "../random/mounts-model.ts";
import { anyOperationViaMounts } from "../random/operations.ts";
import { howToRepeat, OPERATIONS } from "../random/settings.ts";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";

const TIMEOUT_MS = 120_000 + OPERATIONS * 20;

afterEach(cleanUp);

/** Exclusive leases are recalled at random and granted again at once. Otherwise the node would soon refuse them to alternating mounts. */
const RECALLING = { KISEKI_DEBUG_RECALL_MS: "20" };

for (const [through, count, env] of [
  ["two mounts", 2, {}],
  ["one mount whose leases are recalled at random", 1, RECALLING],
  ["three mounts whose leases are recalled at random", 3, RECALLING],
  ["two mounts at the tenant's limit of leases", 2, { KISEKI_DEBUG_LEASES_MAX: "16" }],
] as const)
  test(
    `[BUFFER-3] random operations through ${through} behave as on a local filesystem`,
    async () => {
      console.log(howToRepeat("model-two-mounts"));
      const node = await TestNode.start({ env });
      const options = { args: ["-o", "attr_timeout=0,entry_timeout=0"] };
      const mounts = await Promise.all(Array.from({ length: count }, () => TestMount.mount(node, options)));
      const model = new MountsModel(mounts.map(({ path }) => path));
      await model.checkRandom({
        suite: "model-two-mounts",
        operations: OPERATIONS / 8,
        sequenceMax: 100,
        anyOperation: anyOperationViaMounts,
      });
      await model.end();
    },
    TIMEOUT_MS,
  );
