import { expect, test } from "bun:test";
import { KernelAttributes } from "./kernel-attributes.ts";

const attributesOf = (count: number) => new KernelAttributes({ size: 100, stored: { size: 100, generation: 1 } }, { count });

test("a glimpsed size stays in all replies until a lease or a truncate", () => {
  const known = attributesOf(1);
  for (const end of [() => known.noteGlimpse(0), () => known.noteTruncate(), () => known.noteForeignChange({ size: 99 })]) {
    known.noteGlimpse(500);
    for (const size of [100, 200]) known.noteForeignChange({ size });
    expect(known.shown.size).toBe(500);
    end();
    expect(known.shown.size).toBe(100);
  }
});

test("the kernel may have any size that a closed file has had, but learns of an open file's only from the mount", () => {
  const [closed, open] = [attributesOf(0), attributesOf(1)];
  for (const size of [900, 50]) for (const known of [closed, open]) known.noteForeignChange({ size, generation: 2 });
  expect([closed.bounds.atLeast, closed.bounds.atMost, open.bounds.atMost]).toEqual([50, 900, 100]);
});
