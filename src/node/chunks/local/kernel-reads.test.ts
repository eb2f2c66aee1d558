// @needs kernel feature
import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { closeSync, constants, fsyncSync, mkdtempSync, openSync, rmSync, writeSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { contiguousBuffer } from "#ffi/libc/memory.ts";
import { readCached } from "#ffi/libc/preadv2.ts";
import { readInKernel } from "./kernel-reads.ts";
import { OpenFiles } from "./open-files.ts";

const SECTOR = 4_096;
const SECTORS = 200;
const directory = mkdtempSync(join(tmpdir(), "kiseki-kernel-reads-"));
const path = join(directory, "file");
const data = randomBytes(SECTORS * SECTOR + 100);
const written = openSync(path, "w+");
writeSync(written, data);
fsyncSync(written);
/** tmpfs and overlayfs lack RWF_NOWAIT, so all their reads go to the thread pool. */
const hasNowait = readCached(written, new Uint8Array(1), 0) === 1;
closeSync(written);
const fd = openSync(path, constants.O_RDONLY | constants.O_DIRECT);

afterAll(() => {
  closeSync(fd);
  rmSync(directory, { recursive: true });
});

test.skipIf(!hasNowait)("a read ends at the end of the file", async () => {
  const target = Buffer.from(contiguousBuffer(4 * SECTOR));
  expect(await readInKernel(fd, target, (SECTORS - 1) * SECTOR)).toBe(SECTOR + 100);
  expect(target.subarray(0, SECTOR + 100).equals(data.subarray((SECTORS - 1) * SECTOR))).toBe(true);
});

test.skipIf(!hasNowait)("a read that fails is left to the thread pool", async () => {
  const target = Buffer.from(contiguousBuffer(SECTOR));
  expect(await readInKernel(fd, target, 1)).toBeNull();
  expect(await readInKernel(-1, target, 0)).toBeNull();
  expect(await readInKernel(fd, target, 0)).toBe(SECTOR);
});

test("every read gets its own bytes, also with more readers than the kernel takes", async () => {
  const files = new OpenFiles();
  const memory = Buffer.from(contiguousBuffer(SECTORS * SECTOR));
  for (const readers of [1, 3, SECTORS]) {
    memory.fill(0);
    const read = async (_, first) => {
      for (let at = first * SECTOR; at < memory.length; at += readers * SECTOR) {
        expect(await files.readDirect(path, memory.subarray(at, at + SECTOR), at)).toBe(SECTOR);
      }
    };
    await Promise.all(Array.from({ length: readers }, read));
    expect(memory.equals(data.subarray(0, memory.length))).toBe(true);
  }
  files.close();
});

test.skipIf(!hasNowait)("a process that has read can exit", async () => {
  const script = `
    import { constants, openSync } from "node:fs";
    import { readInKernel } from ${JSON.stringify(join(import.meta.dir, "kernel-reads.ts"))};
    const fd = openSync(${JSON.stringify(path)}, constants.O_RDONLY | constants.O_DIRECT);
    console.log(String(await readInKernel(fd, new Uint8Array(new ArrayBuffer(2 ** 20), 0, 4096), 0)));`;
  const child = Bun.spawn([process.execPath, "-e", script]);
  expect([await child.stdout.text(), await child.exited]).toEqual(["4096\n", 0]);
});
