import { afterAll, expect, test } from "bun:test";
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
  const writer = new DiskWriter(new SharedArrayBuffer(BLOCK_BYTES), () => {});
  const header = encodePackHeader([{ id: new Uint8Array(32), bytes: BLOCK_BYTES }]);
  const failure = await writer.writePack({ path: join(directory, "pack"), header, cells: [0] }).catch((error) => error);
  await writer.close();
  await runOk("umount", [directory]);
  expect(failure).toMatchObject({ name: "DiskError", code: "EOPNOTSUPP" });
});

test("a write that the disk holds up is reported as slow before it settles", async () => {
  const disk = await smallDisk("20M");
  const events = [];
  const writer = new DiskWriter(new SharedArrayBuffer(BLOCK_BYTES), (ms) => events.push(ms > 100 ? "slow" : "short"));
  const write = (name) =>
    writer.write({ path: join(disk, name), id: new Uint8Array(32), create: true, chunkBytes: BLOCK_BYTES, firstBlock: 0, cells: [0] });
  // The Worker is running afterwards.
  await write("first");
  events.length = 0;
  const freezer = Bun.spawn(["sh", "-c", 'fsfreeze -f "$0" && echo frozen && sleep 1 && fsfreeze -u "$0"', disk]);
  await freezer.stdout.getReader().read();
  await write("second");
  events.push("settled");
  await writer.close();
  expect(await freezer.exited).toBe(0);
  expect(events).toEqual(["slow", "settled"]);
});
