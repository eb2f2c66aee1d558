/** The binary with a JIT compiler, as aarch64 gets it, and its warm-up on a real mount. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";

const REPO = join(import.meta.dir, "../..");
const WARMING = { args: ["-o", "log_level=debug"], binary: join(REPO, "dist/kiseki-jit") };

afterAll(cleanUp);

test("a mount warms up without a trace in its namespace or statistics, and serves and unmounts meanwhile", async () => {
  await runOk(join(REPO, "scripts/build"), ["--jit"]);
  const node = await TestNode.start();
  await using idle = await TestMount.mount(node, WARMING);
  const ended = () => until(() => /the JIT warm-up (has ended|failed)/.test(idle.log()), "the end of the warm-up");
  expect(await requestsDuring(idle.path, ended)).not.toHaveProperty("create");
  expect(await runOk("ls", ["-A", idle.path])).toBe("");

  await using busy = await TestMount.mount(node, WARMING);
  await runOk("bash", ["-ec", "for i in 1 2 3 4; do sleep 0.04; echo $i >> lines; done"], { cwd: busy.path });
  await busy.unmount();
  expect(await runOk("cat", [`${idle.path}/lines`])).toBe("1\n2\n3\n4\n");
  expect(idle.log() + busy.log()).not.toContain("the JIT warm-up failed");
}, 120_000);
