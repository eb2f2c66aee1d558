import { expect, test } from "bun:test";
import { readdirSync, readlinkSync } from "node:fs";
import { warmUp } from "./warm-up.ts";

/** The process's sockets and memory files. */
function descriptors(): string[] {
  const links = readdirSync("/proc/self/fd").map((fd) => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`);
    } catch {
      // The descriptor of the listing itself.
      return "";
    }
  });
  return links.filter((link) => link.startsWith("socket:") || link.includes("memfd:kiseki")).sort();
}

function after(steps: number): () => Promise<boolean> {
  let left = steps;
  return () => new Promise((resolve) => setImmediate(resolve, left-- > 0));
}

test("every request of the workload succeeds, and nothing stays open", async () => {
  const before = descriptors();
  expect(await warmUp({ nextStep: after(Number.POSITIVE_INFINITY), images: null })).toBe(true);
  expect(descriptors()).toEqual(before);
}, 60_000);

test.each([0, 1, 2, 3, 50, 300])(
  "a warm-up that must end after %d steps leaves nothing open",
  async (steps) => {
    const before = descriptors();
    expect(await warmUp({ nextStep: after(steps), images: null })).toBe(false);
    expect(descriptors()).toEqual(before);
  },
  60_000,
);
