/** The log level `trace`. test/security/confidentiality.test.ts checks that its lines have no secret. */
import { afterAll, expect, test } from "bun:test";
import { until } from "../support/deadline.ts";
import { cleanUp, run, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

const linesOf = (log: string, msg: string) =>
  log.split("\n").flatMap((line) => (line.includes(`"msg":"${msg}"`) && line.endsWith("}") ? [JSON.parse(line)] : []));

async function work(level: string): Promise<{ node: TestNode; mount: TestMount }> {
  const node = await TestNode.start({ args: ["--log-level", level, "--chunk-servers", "1"] });
  const mount = await TestMount.mount(node, { args: ["--log-level", level] });
  await run("sh", ["-c", "mkdir d; head -c 9M /dev/urandom > d/f; sync d/f; rmdir d"], { cwd: mount.path });
  await mount.unmount();
  return { node, mount };
}

test("a mount logs each call, and a node and its chunk servers each request, with the result and the time", async () => {
  const { node, mount } = await work("trace");
  const calls = linesOf(mount.log(), "call");
  const timed = { ms: expect.any(Number) };
  expect(calls.find(({ op }) => op === "mkdir")).toMatchObject({ ino: 1, result: "ok", ...timed });
  expect(calls.find(({ op }) => op === "rmdir")).toMatchObject({ result: "ENOTEMPTY", ...timed });
  const writes = calls.filter(({ op }) => op === "write");
  expect(writes.reduce((sum, { bytes }) => sum + bytes, 0)).toBe(9 << 20);
  await until(() => linesOf(node.log(), "request").some(({ op, chunkServer }) => op === "chunkPut" && chunkServer !== undefined));
  const commit = linesOf(node.log(), "request").find(({ op, inos }) => op === "commit" && inos.includes(writes[0].ino));
  expect(commit).toMatchObject({ ns: "default", result: "ok", ...timed });
});

test("the level debug logs neither", async () => {
  const { node, mount } = await work("debug");
  expect([linesOf(mount.log(), "call"), linesOf(node.log(), "request")]).toEqual([[], []]);
});
