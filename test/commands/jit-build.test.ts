/** The binary with a JIT compiler, as aarch64 gets it. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";

const REPO = join(import.meta.dir, "../..");

afterAll(cleanUp);

test("a mount of the JIT binary stores what another mount reads", async () => {
  await runOk(join(REPO, "scripts/build"), ["--jit"]);
  const node = await TestNode.start();
  await using writer = await TestMount.mount(node, { binary: join(REPO, "dist/kiseki-jit") });
  await runOk("bash", ["-ec", "seq 100000 > lines"], { cwd: writer.path });
  await using reader = await TestMount.mount(node);
  expect(await runOk("tail", ["-n1", `${reader.path}/lines`])).toBe("100000\n");
});
