import { afterAll, expect, test } from "bun:test";
import { appendFileSync } from "node:fs";
import { until } from "../deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../harness.ts";
import { allowWarnings, beginTeardown, checkWarningsOfTest, declareFault, warningsVariable } from "./warnings.ts";

afterAll(cleanUp);

/** A process that the running test starts. */
function startProcess(): (message: string) => void {
  const file = warningsVariable().KISEKI_DEBUG_WARNINGS as string;
  return (msg) => appendFileSync(file, `${JSON.stringify({ level: 40, msg })}\n`);
}

test("the warnings of a real node and mount fail a test, and their other lines do not", async () => {
  await using node = await TestNode.start({ args: ["--chunk-cache-dir", "/nonexistent"] });
  expect(checkWarningsOfTest).toThrow("--chunk-cache-dir has no effect");
  await using mount = await TestMount.mount(node);
  expect(mount.log()).toContain('"level":30');
  checkWarningsOfTest();
  // Unlike process.kill, the command declares no fault.
  await runOk("kill", ["-KILL", String(mount.supervisorPid)]);
  await until(() => mount.log().includes("supervisor of this mount has died"));
  expect(checkWarningsOfTest).toThrow("supervisor of this mount has died");
});

test("a declaration covers its own text, also later, but not the processes of later tests", () => {
  const first = startProcess();
  allowWarnings("quota");
  first("over quota");
  first("other");
  expect(checkWarningsOfTest).toThrow(/1 unexpected.*\n.*other/);
  const second = startProcess();
  first("over quota");
  checkWarningsOfTest();
  second("over quota");
  expect(checkWarningsOfTest).toThrow("over quota");
});

test("a fault explains any line except that of a defect", () => {
  const warn = startProcess();
  warn("operation failed");
  declareFault();
  checkWarningsOfTest();
  warn("a reader thread has failed");
  expect(checkWarningsOfTest).toThrow("a reader thread has failed");
});

test("ending the servers explains no earlier line", () => {
  const warn = startProcess();
  warn("before");
  beginTeardown();
  warn("after");
  expect(checkWarningsOfTest).toThrow(/1 unexpected.*\n.*before/);
});

test("a slow machine fails no test", () => {
  startProcess()("a call has been waiting for long");
  expect(checkWarningsOfTest).not.toThrow();
});

test("a lease that a slow machine has lost explains the lines of the failover", () => {
  const warn = startProcess();
  warn("cluster housekeeping failed");
  warn("the etcd lease was not renewed in time");
  expect(checkWarningsOfTest).not.toThrow();
});
