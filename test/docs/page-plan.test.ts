import { expect, test } from "bun:test";
import { planOf, setUpOf } from "./page-plan.ts";

const PAGE = [
  "Start from [a node](EXAMPLES.md#a-node).",
  "    first    # a comment",
  "Stop the node.",
  "```yaml\n    no: command\n```",
  "```console\n$ second\n    printed\n```",
  "Start it again.",
  "```sh\nthird\nfourth\n```",
].join("\n\n");

test("commands and instructions run in the order of the page, whatever their order in the test", () => {
  const plan = planOf(PAGE, { "Start it again": "start", "Stop the node": "stop" });
  expect(plan.map((step) => step.anchor ?? step.command)).toEqual(["a-node", "first", "stop", "second", "start", "third", "fourth"]);
});

test("set-up that the page does not state, or has no single place for, is refused", () => {
  expect(() => planOf(PAGE, { "Create a snapshot": "create" })).toThrow("0 times");
  expect(() => planOf(PAGE, { Start: "start" })).toThrow("2 times");
});

test("a set-up includes the one that it builds on", () => {
  const examples = "## A node\n\n    serve\n\n## A cluster\n\n    init\n\n## A mount\n\nAfter [a node](#a-node):\n\n    mount\n";
  expect(setUpOf(examples, "a-mount").map(({ command }) => command)).toEqual(["serve", "mount"]);
});
