import { afterAll, expect, test } from "bun:test";
import { closeSync, constants, mkdtempSync, openSync, readSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { LogThread } from "./log-thread.ts";

const directory = mkdtempSync(join(tmpdir(), "log-"));
afterAll(() => rmSync(directory, { recursive: true }));

test("while the log hangs, the first lines wait in order, and the others are counted", async () => {
  const fifo = join(directory, "log");
  expect(Bun.spawnSync(["mkfifo", fifo]).exitCode).toBe(0);
  const reports: number[] = [];
  const log = new LogThread(fifo, 5, (lines) => reports.push(lines));
  for (let line = 0; line < 10; line++) log.write(`${line}\n`);

  const reader = openSync(fifo, constants.O_RDWR | constants.O_NONBLOCK);
  let dropped = 7;
  await until(() => {
    log.write("");
    if (reports.length === 0) dropped++;
    return reports.length > 0;
  });
  const buffer = Buffer.alloc(100);
  expect(buffer.toString("utf8", 0, readSync(reader, buffer))).toBe("0\n1\n2\n");
  expect(reports).toEqual([dropped]);
  closeSync(reader);
});
