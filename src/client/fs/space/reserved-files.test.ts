import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount } from "#test/support/mount/local-mount.ts";
import type { Inode } from "../inodes/inode.ts";
import { FsError } from "../posix/errno.ts";

const SECOND_MS = 1_000;

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

/** Two mounts, of which the first has reserved 1 MiB in each file. It checks only when the test says so. */
async function withReserved(...names: string[]) {
  const tenant = { node, tenant: `t-${randomBytes(4).toHex()}`, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  const [mount, other] = [await LocalMount.start(tenant), await LocalMount.start(tenant)];
  const { reservedFiles } = mount.opened.writer.space;
  const check = reservedFiles.check.bind(reservedFiles);
  spyOn(reservedFiles, "check").mockResolvedValue();
  const inodes: Inode[] = [];
  for (const name of names) {
    const file = await mount.open(name);
    await mount.fs.fallocate(mount.caller, file.ino, file.handle, 0, 0, MIB);
    inodes.push(await mount.volume.namespace.get(file.ino));
    await mount.close(file);
  }
  await mount.fs.syncAll();
  const startMs = performance.now() + 10 * SECOND_MS;
  return {
    mount,
    other,
    checkAt: (seconds: number) => check(Math.ceil(startMs) + seconds * SECOND_MS),
    reservedMib: () => inodes.map(({ reservedBytes }) => reservedBytes / MIB),
    [Symbol.asyncDispose]: async () => void (await Promise.all([mount.opened.close(), other.opened.close()])),
  };
}

test("a reservation ends once the node confirms that another mount has deleted its file, and others stay", async () => {
  await using site = await withReserved("deleted", "changed", "untouched");
  await site.other.unlink("deleted");
  await site.other.chmod("changed", 0o600);
  await site.other.fs.syncAll();

  const requests = spyOn(site.mount.volume.namespace.shard, "inode").mockRejectedValue(new FsError("EIO"));
  await site.checkAt(0);
  expect(site.reservedMib()).toEqual([1, 1, 1]);
  expect(requests).toHaveBeenCalled();
  requests.mockRestore();

  await site.checkAt(10);
  expect(site.reservedMib()).toEqual([0, 1, 1]);
});

test("a file that stays is checked ever more rarely, without a lease", async () => {
  await using site = await withReserved("changed");
  await site.other.chmod("changed", 0o600);
  await site.other.fs.syncAll();
  const requests = spyOn(site.mount.volume.namespace.shard, "inode");
  const checkedAt = [];
  for (let seconds = 0; seconds < 1_000; seconds += 10) {
    await site.checkAt(seconds);
    if (requests.mock.calls.length > checkedAt.length) checkedAt.push(seconds);
  }
  expect(checkedAt).toEqual([0, 10, 30, 70, 150, 310, 610, 910]);
  expect(requests.mock.calls.some(([, want]) => want.lease)).toBe(false);
});

test("a file that this mount has open keeps its reservation, whatever the node responds", async () => {
  await using site = await withReserved("open");
  const file = await site.mount.open("open");
  spyOn(site.mount.volume.namespace, "isCurrent").mockReturnValue(false);
  const requests = spyOn(site.mount.volume.namespace.shard, "inode").mockResolvedValue(null);
  await site.checkAt(0);
  requests.mockRestore();
  expect(site.reservedMib()).toEqual([1]);
  await site.mount.close(file);
});
