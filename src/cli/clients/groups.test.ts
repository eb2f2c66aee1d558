import { expect, test } from "bun:test";
import { jobOf } from "./groups.ts";

test.each([
  ["alice@cn01.example.org:job-17", "alice:job-17"],
  ["alice:job-17", "alice:job-17"],
  ["csi:0123abcd:0123456789abcdef:worker-1", "csi:0123abcd:0123456789abcdef"],
  ["alice@example.org", "alice@example.org"],
  ["", ""],
])("the job of the label %j is %j", (label, job) => {
  expect(jobOf(label)).toBe(job);
});
