import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readdirSync, readlinkSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { contiguousBuffer } from "#ffi/libc/memory.ts";
import { OpenFiles } from "./open-files.ts";

const SECTOR = 4_096;
const directory = mkdtempSync(join(tmpdir(), "kiseki-open-files-"));
const path = join(directory, "file");
const data = randomBytes(2 * SECTOR);
writeFileSync(path, data);

afterAll(() => rmSync(directory, { recursive: true }));

function descriptorCount(): number {
  const isOfFile = (name) => {
    try {
      return readlinkSync(`/proc/self/fd/${name}`) === path;
    } catch {
      return false;
    }
  };
  return readdirSync("/proc/self/fd").filter(isOfFile).length;
}

test("an expected direct read opens the file once, and an unaligned read can follow", async () => {
  const files = new OpenFiles();
  expect(files.size(path, true)).toBe(data.length);
  const whole = Buffer.from(contiguousBuffer(data.length));
  expect(await files.readDirect(path, whole, 0)).toBe(data.length);
  expect(whole.equals(data)).toBe(true);
  expect(descriptorCount()).toBe(1);

  const part = Buffer.alloc(7);
  expect(await files.read(path, part, 5)).toBe(7);
  expect(part.equals(data.subarray(5, 12))).toBe(true);
  files.close();
  expect(descriptorCount()).toBe(0);
});

test("a missing file is reported when a direct read is expected", () => {
  expect(() => new OpenFiles().size(join(directory, "missing"), true)).toThrow("ENOENT");
});
