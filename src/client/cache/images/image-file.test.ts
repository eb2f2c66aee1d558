import { expect, test } from "bun:test";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ImageFile, isOpenNowhere, showsReaders } from "./image-file.ts";

async function withImage(use: (path: string) => Promise<void> | void): Promise<void> {
  const directory = fs.mkdtempSync(join(tmpdir(), "kiseki-image-"));
  const path = join(directory, "image");
  fs.writeFileSync(path, "content");
  try {
    await use(path);
  } finally {
    fs.rmSync(directory, { recursive: true });
  }
}

test("an image is in use until every acquire is released", () =>
  withImage((path) => {
    const image = new ImageFile(path, 7);
    expect(image.isUnused).toBe(true);
    fs.closeSync(image.acquire());
    fs.closeSync(image.acquire());
    image.release();
    expect(image.isUnused).toBe(false);
    image.release();
    expect(image.isUnused).toBe(true);
    expect(() => image.release()).toThrow("more often");
  }));

test("a failed open does not acquire the image", () =>
  withImage((path) => {
    const image = new ImageFile(`${path}.absent`, 7);
    expect(() => image.acquire()).toThrow("ENOENT");
    expect(image.isUnused).toBe(true);
    fs.symlinkSync(path, `${path}.absent`);
    expect(() => image.acquire()).toThrow("ELOOP");
  }));

test("an open file is detected, however it was opened", () =>
  withImage((path) => {
    expect(isOpenNowhere(path)).toBe(true);
    for (const flags of ["r", "r+", "a"]) {
      const fd = fs.openSync(path, flags);
      expect(isOpenNowhere(path)).toBe(false);
      fs.closeSync(fd);
      expect(isOpenNowhere(path)).toBe(true);
    }
    expect(isOpenNowhere(`${path}.absent`)).toBe(true);
  }));

test("[PASS-4] a file that can have no lease does not show its readers", () =>
  withImage((path) => {
    expect([path, "/dev/null", `${path}.absent`].map(showsReaders)).toEqual([true, false, false]);
  }));

test("waiting for an image to become unused resolves, and can be aborted", async () => {
  await withImage(async (path) => {
    const image = new ImageFile(path, 7);
    const reader = fs.openSync(path, "r");
    const aborted = new AbortController();
    aborted.abort();
    expect(await image.whenUnused(aborted.signal)).toBe(false);
    const waiting = image.whenUnused();
    fs.closeSync(reader);
    expect(await waiting).toBe(true);
  });
});
