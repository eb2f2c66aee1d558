// @needs root
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { blockProtection } from "#client/crypto/block-protection.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { cleanUp } from "#test/support/harness.ts";
import { tempDirectory } from "#test/support/resources.ts";
import { runOk } from "#test/support/run.ts";
import { DiskWriter } from "./disk-writer.ts";
import { encodePackHeader } from "./pack-format.ts";

afterAll(cleanUp);

test("a pack fails with EOPNOTSUPP on a filesystem that cannot punch holes", async () => {
  const directory = tempDirectory("ramfs-");
  await runOk("mount", ["-t", "ramfs", "none", directory]);
  const writer = new DiskWriter(new SharedArrayBuffer(BLOCK_BYTES), blockProtection(undefined));
  const header = encodePackHeader([{ id: new Uint8Array(32), bytes: BLOCK_BYTES }]);
  const failure = await writer.writePack({ path: join(directory, "pack"), header, cells: [0] }).catch((error) => error);
  await writer.close();
  await runOk("umount", [directory]);
  expect(failure).toMatchObject({ name: "DiskError", code: "EOPNOTSUPP" });
});
