/** Mounting waits for a node that is merely slow, until its own deadline. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { TestNode } from "../support/node/test-node.ts";
import { cleanUp, KISEKI, tempDirectory } from "../support/resources.ts";
import { cleanEnvironment, run, runOk } from "../support/run.ts";

afterAll(cleanUp);

let node: TestNode;
let credentials: string;
beforeAll(async () => {
  node = await TestNode.start();
  credentials = await node.credentials("t");
});

function mountArguments(...more: string[]) {
  const [path, state] = [tempDirectory("mnt-"), tempDirectory("state-")];
  const log = join(state, "log");
  const args = ["mount", path, "--data-addr", node.addr, "--credentials", credentials, "--cache-dir", state, "--log-file", log, ...more];
  const hasRetried = () => existsSync(log) && readFileSync(log, "utf8").includes("slow to respond");
  return { path, args, hasRetried };
}

test("a node that misses the first handshake is retried; a signal and the deadline end the wait", async () => {
  const [patient, interrupted, hurried] = [mountArguments(), mountArguments(), mountArguments("-o", "connect_timeout=2")];
  node.freeze();
  const mounting = run(KISEKI, patient.args, { timeoutMs: 100_000 });
  try {
    const child = Bun.spawn([KISEKI, ...interrupted.args], { env: cleanEnvironment(), stderr: "pipe" });
    const late = await run(KISEKI, hurried.args);
    expect([late.status, hurried.hasRetried()]).toEqual([3, false]);
    expect(late.stderr).toMatch(/^kiseki: .* did not respond within \d+ ms; is the storage node running.*\n$/);
    await until(() => patient.hasRetried() && interrupted.hasRetried(), "a second attempt");
    child.kill("SIGINT");
    expect(await child.stderr.text()).toContain("interrupted while waiting for the storage node");
  } finally {
    node.resume();
  }
  expect(await mounting).toMatchObject({ status: 0 });
  await runOk("touch", [join(patient.path, "file")]);
  await runOk(KISEKI, ["umount", patient.path]);
});
