/** Reservations wait for credit without the inode's lock, because a refusal of credit flushes all dirty files. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { setLimits } from "#node/maintenance/settings.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, type OpenFile, outcomeOf } from "#test/support/mount/local-mount.ts";
import { FallocateMode } from "../posix/vfs.ts";

const QUOTA_BYTES = 24 * MIB;

let node: TestNode;
let mount: LocalMount;
let file: OpenFile;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

beforeEach(async () => {
  const tenant = `t-${randomBytes(4).toHex()}`;
  mount = await LocalMount.start({ node, tenant, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") });
  await setLimits.apply(node.node.maintenance.settings, { tenant, bytes: QUOTA_BYTES });
  file = await mount.open("f");
  await mount.write(file, "old", 0);
});
afterEach(() => mount.opened.close());

const allocateTooMuch = ({ ino, handle }: OpenFile, mode: number) =>
  outcomeOf(mount.fs.fallocate(mount.caller, ino, handle, mode, MIB, 2 * QUOTA_BYTES));

test.each([0, FallocateMode.KEEP_SIZE, FallocateMode.ZERO_RANGE])(
  "fallocate with mode %d is refused, although the file is written while it asks for credit",
  async (mode) => {
    const { credit } = mount.opened.writer.space;
    const obtain = credit.obtain.bind(credit);
    spyOn(credit, "obtain").mockImplementationOnce(async (bytes) => {
      await mount.write(file, "new", 0);
      await obtain(bytes);
    });
    expect(await allocateTooMuch(file, mode)).toBe("EDQUOT");
    await mount.close(file);
    expect(await mount.read("f")).toBe("new");
  },
);

test("fallocates of two dirty files are both refused", async () => {
  const other = await mount.open("g");
  await mount.write(other, "other", 0);
  const { space } = mount.opened.writer;
  const reserve = space.reserve.bind(space);
  const bothDirty = Promise.withResolvers<void>();
  const unwritten = [file, other];
  spyOn(space, "reserve").mockImplementation(async (namespace, inode, holes) => {
    await mount.write(inode.ino === file.ino ? file : other, "newer", 0);
    unwritten.pop();
    if (unwritten.length === 0) bothDirty.resolve();
    await bothDirty.promise;
    await reserve(namespace, inode, holes);
  });
  expect(await Promise.all([allocateTooMuch(file, 0), allocateTooMuch(other, 0)])).toEqual(["EDQUOT", "EDQUOT"]);
  await Promise.all([mount.close(file), mount.close(other)]);
  expect([await mount.read("f"), await mount.read("g")]).toEqual(["newer", "newer"]);
});

test("a new process gives up the reservation of a dirty file, if the quota no longer has room for it", async () => {
  const inode = await mount.volume.namespace.get(file.ino);
  await mount.volume.writes.reserveAgain(inode, [[MIB, 2 * QUOTA_BYTES]]);
  expect(inode.reservedBytes).toBe(0);
  await mount.close(file);
  expect(await mount.read("f")).toBe("old");
});

test("a deleted file that is closed during its fallocate keeps no reservation", async () => {
  await mount.unlink("f");
  const { space } = mount.opened.writer;
  const reserve = space.reserve.bind(space);
  spyOn(space, "reserve").mockImplementation(async (...request) => {
    await mount.close(file);
    await reserve(...request);
  });
  const outcome = await outcomeOf(mount.fs.fallocate(mount.caller, file.ino, file.handle, FallocateMode.KEEP_SIZE, 0, MIB));
  expect([outcome, space.reservedBytes]).toEqual(["ok", 0]);
});
