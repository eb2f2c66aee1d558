import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount } from "#test/support/mount/local-mount.ts";
import { FsError } from "../posix/errno.ts";

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

test("a reservation ends once the node confirms that another mount has deleted its file, and others stay", async () => {
  const tenant = { node, tenant: "t", kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const [mount, other] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
  const { reservedFiles } = mount.opened.writer.space;
  const check = reservedFiles.check.bind(reservedFiles);
  spyOn(reservedFiles, "check").mockResolvedValue();
  const inodes = [];
  for (const name of ["deleted", "changed", "untouched"]) {
    const file = await mount.open(name);
    await mount.fs.fallocate(mount.caller, file.ino, file.handle, 0, 0, MIB);
    inodes.push(await mount.volume.namespace.get(file.ino));
    await mount.close(file);
  }
  await mount.fs.syncAll();
  await other.unlink("deleted");
  await other.chmod("changed", 0o600);
  await other.fs.syncAll();

  const requests = spyOn(mount.volume.namespace.shard, "inode").mockRejectedValue(new FsError("EIO"));
  await check();
  expect(inodes.map(({ reservedBytes }) => reservedBytes)).toEqual([MIB, MIB, MIB]);
  await check();
  expect(requests).toHaveBeenCalledTimes(2);
  requests.mockRestore();

  await check(Number.MAX_VALUE);
  expect(inodes.map(({ reservedBytes }) => reservedBytes)).toEqual([0, MIB, MIB]);
  await Promise.all([mount.opened.close(), other.opened.close()]);
});
