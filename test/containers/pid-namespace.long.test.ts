import { afterAll, expect, test } from "bun:test";
import { cleanUp, run, TestNode } from "../support/harness.ts";
import { mountInPod } from "./pod.ts";

afterAll(cleanUp);

test("[CONTAINER-2] a caller in another pid namespace can be killed during an outage, also on a hard mount", async () => {
  const node = await TestNode.start();
  const path = await mountInPod(node, "hard,wsync");
  node.freeze();
  try {
    const { status } = await run("timeout", ["--foreground", "--signal=KILL", "2", "mkdir", `${path}/never`], { timeoutMs: 90_000 });
    expect(status).toBe(137);
  } finally {
    node.resume();
  }
});
