import { expect, spyOn, test } from "bun:test";
import * as files from "node:fs/promises";
import { pathCallOf } from "./current-syscall.ts";

test("the call of a thread is unknown if the kernel blocks its reader, as during an execve before Linux 5.7", async () => {
  const read = spyOn(files, "readFile").mockImplementation(() => new Promise(() => {}));
  try {
    expect(await pathCallOf(process.pid)).toBe("unknown");
    expect(read).toHaveBeenCalledTimes(1);
  } finally {
    read.mockRestore();
  }
});
