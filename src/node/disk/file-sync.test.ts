import { expect, test } from "bun:test";
import { closeSync, mkdtempSync, openSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { FileSync } from "./file-sync.ts";

test("after a failed sync, later syncs fail until forget(), even if the kernel reports success", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-sync-"));
  const open = () => openSync(join(directory, "f"), "w");
  const file = new FileSync(open());
  await file.sync();
  // First a descriptor that cannot be synced, then a valid one with the same number.
  closeSync(file.fd);
  const failure = expect.objectContaining({ code: "EBADF" });
  const outcomes = [file.sync(), file.sync()].map((one) => one.catch((error: unknown) => error));
  expect(await outcomes[0]).toEqual(failure);
  expect(open()).toBe(file.fd);
  expect(await outcomes[1]).toEqual(failure);
  expect(await file.sync().catch((error: unknown) => error)).toEqual(failure);
  expect(file.failed).toBeTrue();
  file.forget();
  await file.sync();
  expect(file.failed).toBeFalse();
  file.close();
  rmSync(directory, { recursive: true });
});
