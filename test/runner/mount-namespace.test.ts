import { expect, spyOn, test } from "bun:test";
import { RunLog } from "./log.ts";
import { MountNamespace } from "./mount-namespace.ts";

test("a file that gets no namespace of its own shares the runner's, and the log says why", async () => {
  using _which = spyOn(Bun, "which").mockReturnValue(null);
  const { via, failure } = await MountNamespace.create();
  expect(via).toEqual([]);
  const lines: string[] = [];
  const result = { name: "a.test.ts", hasPassed: true, counts: { passed: 1 }, seconds: 1, remark: failure };
  new RunLog(1, (line) => lines.push(line.trim())).record(result as never);
  expect(lines.at(-1)).toBe("unshare or nsenter is missing");
});
