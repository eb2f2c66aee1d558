/** What L1 keeps of a file that is written sequentially. */
import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

test("a checkpoint that exceeds L1 evicts nothing, and L1 keeps only its start", async () => {
  const node = await TestNode.start();
  const mounts = await TestFilesystem.pair(node, { cache_mode: "organic", cache_l1_max: "96M" });
  try {
    const [{ fs, arena }] = mounts;
    const { attr, opened } = await fs.create(caller(), ROOT, "checkpoint", 0o644, OpenFlag.O_RDWR);
    const data = randomBytes(MIB);
    for (let mib = 0; mib < 128; mib++) {
      data[0] = mib;
      await fs.write(caller(), attr.ino, opened.handle, mib * MIB, data, false);
    }
    await fs.fsync(caller(), attr.ino, opened.handle);
    expect([arena.evictions, arena.cachedCount]).toEqual([0, 32 * 16]);
    const { pieces, release } = await fs.read(caller(), attr.ino, opened.handle, 127 * MIB, MIB);
    expect(Buffer.concat(pieces).equals(data)).toBe(true);
    release?.();
    fs.release(attr.ino, opened.handle);
  } finally {
    await Promise.all(mounts.map((mount) => mount.end()));
    await node.stop();
  }
});
