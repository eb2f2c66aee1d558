import { afterAll, expect, spyOn, test } from "bun:test";
import { join } from "node:path";
import { cleanUp } from "../../../test/support/harness.ts";
import { smallDisk } from "../../../test/support/node/disk.ts";
import { tempDirectory } from "../../../test/support/resources.ts";
import { runOk } from "../../../test/support/run.ts";
import { BLOCK_BYTES } from "../../protocol/limits.ts";
import { DiskWriter } from "./disk-writer.ts";
import { encodePackHeader } from "./pack-format.ts";

afterAll(cleanUp);

test("a pack fails with EOPNOTSUPP on a filesystem that cannot punch holes", async () => {
  const directory = tempDirectory("ramfs-");
  await runOk("mount", ["-t", "ramfs", "none", directory]);
  const writer = new DiskWriter(new SharedArrayBuffer(BLOCK_BYTES));
  const header = encodePackHeader([{ id: new Uint8Array(32), bytes: BLOCK_BYTES }]);
  const failure = await writer.writePack({ path: join(directory, "pack"), header, cells: [0] }).catch((error) => error);
  await writer.close();
  await runOk("umount", [directory]);
  expect(failure).toMatchObject({ name: "DiskError", code: "EOPNOTSUPP" });
});

test("a write that the disk holds up is followed by a pause, also after an earlier one was hurried", async () => {
  const disk = await smallDisk("20M");
  using posted = spyOn(Worker.prototype, "postMessage");
  const writer = new DiskWriter(new SharedArrayBuffer(BLOCK_BYTES));
  const [[{ isUrgent }]] = posted.mock.calls;
  const path = join(disk, "chunk");
  const write = (create) => writer.write({ path, id: new Uint8Array(32), create, chunkBytes: BLOCK_BYTES, firstBlock: 0, cells: [0] });
  const hurried = write(true);
  writer.hurry();
  expect(isUrgent[0]).toBe(1);
  await hurried;
  expect(isUrgent[0]).toBe(0);

  await runOk("fsfreeze", ["-f", disk]);
  const held = write(false);
  await Bun.sleep(1_000);
  const frozenUntilMs = performance.now();
  await runOk("fsfreeze", ["-u", disk]);
  await held;
  expect(performance.now() - frozenUntilMs).toBeGreaterThanOrEqual(250);
  await writer.close();
});
