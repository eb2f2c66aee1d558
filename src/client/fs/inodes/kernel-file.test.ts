import { expect, test } from "bun:test";
import { KernelFile } from "./kernel-file.ts";

/** An open file of 100 bytes. `stat` resolves to the size in the reply, after what the kernel was told before it. */
function setUp(lowering = "done") {
  const file = {
    ino: 2,
    mode: 0o644,
    size: 100,
    openCount: 1,
    content: { readerCount: 1 },
    stored: { mode: 0o644, size: 100, generation: 1 },
  };
  const known = new KernelFile(file);
  const told: string[] = [];
  const kernel = {
    raiseSize: async ({ size }) => void told.push(`raise ${size}`),
    lowerSize: async (current) => told.push(`lower ${current().size}`) && lowering,
  };
  return {
    known,
    changeElsewhere(change): void {
      const stored = { ...file.stored, generation: file.stored.generation + 1, ...change };
      known.changedElsewhere(stored);
      Object.assign(file, { stored }, change);
    },
    write(start: number, end: number): void {
      file.size = end;
      void known.extended(kernel, start, end);
    },
    async stat(isForIo = true) {
      const { size } = await known.beforeAttributes(kernel, file, isForIo);
      return [...told.splice(0), size];
    },
  };
}

test("a write that may not have its reply yet does not tell the kernel of another mount's bytes", async () => {
  const { changeElsewhere, write, stat } = setUp();
  changeElsewhere({ size: 200 });
  write(200, 300);
  expect(await stat()).toEqual(["raise 300", 300]);
  write(300, 400);
  expect(await stat()).toEqual([400]);
});

test("a glimpsed size stays in all replies until a lease or a truncate", async () => {
  const { known, stat } = setUp();
  known.glimpsed(500);
  expect([await stat(false), known.shown.size, known.imposed().size]).toEqual([["raise 500", 500], 500, 500]);
  known.leased();
  expect(known.shown.size).toBe(100);
  known.glimpsed(500);
  await known.truncated(100);
  expect(known.shown.size).toBe(100);
});

test("a raise is repeated while the kernel may still apply an older SETATTR", async () => {
  const { known, changeElsewhere, write, stat } = setUp();
  changeElsewhere({ size: 200 });
  known.imposed();
  changeElsewhere({ size: 300 });
  expect([...(await stat()), ...(await stat())]).toEqual(["raise 300", 300, "raise 300", 300]);
  write(0, 300);
  expect([...(await stat()), ...(await stat())]).toEqual(["raise 300", 300, 300]);
});

test.each([
  ["done", ["lower 50", "raise 50", 50, 50]],
  ["raced", ["lower 50", "raise 50", 50, "lower 50", 50]],
  ["unable", ["lower 50", 50, "raise 50", 50]],
])("a file that has shrunk is lowered first (%s)", async (lowering, expected) => {
  const { changeElsewhere, stat } = setUp(lowering);
  for (const size of [0, 50]) changeElsewhere({ size });
  expect([...(await stat()), ...(await stat())]).toEqual(expected);
});

test("no raise hides a new mode from a check of permissions", async () => {
  const { changeElsewhere, stat } = setUp();
  changeElsewhere({ size: 200, mode: 0o600 });
  expect([...(await stat(false)), ...(await stat(false))]).toEqual([200, "raise 200", 200]);
});
