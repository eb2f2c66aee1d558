/** A call that began under a lock and is waiting, as for an unreachable node, must not change the file once the lock is lost. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { LockHandle } from "#client/fs/locks/file-locks.ts";
import { FallocateMode, OpenFlag } from "#client/fs/posix/vfs.ts";
import { END_OF_FILE } from "#common/protocol/model/lock-ranges.ts";
import { TestNode } from "#node/testing/node.ts";
import { LocalMount, type LocalTenant, type OpenFile, outcomeOf } from "../support/mount/local-mount.ts";

const LOCK = { isFlock: true, type: "write", start: 0, end: END_OF_FILE, owner: "owner", pid: 1 } as const;
const PUNCH = FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE;

let tenant: LocalTenant;
let other: LocalMount;
beforeAll(async () => {
  tenant = { node: await TestNode.start(), tenant: "t", kek: randomBytes(32), cacheDir: mkdtempSync(join(tmpdir(), "kiseki-fenced-")) };
  other = await LocalMount.start(tenant);
});
afterAll(async () => {
  await other.opened.close();
  await tenant.node.stop();
  rmSync(tenant.cacheDir, { recursive: true });
});

const CALLS: [string, (mount: LocalMount, file: OpenFile) => Promise<unknown>][] = [
  // A mount's first write waits for the node to reserve space.
  ["write", (mount, file) => mount.write(file, "stale", 0)],
  ["ftruncate", ({ fs, caller }, { ino, handle }) => fs.setattr(caller, ino, { size: 2 }, handle)],
  ["fallocate", ({ fs, caller }, { ino, handle }) => fs.fallocate(caller, ino, handle, PUNCH, 0, 4)],
];

test.each(CALLS)("a call that is waiting when its lock is lost fails and changes nothing: %s", async (name, call) => {
  await other.put(name, "current");
  const mount = await LocalMount.start(tenant);
  const file = await mount.open(name);
  await mount.fs.setLock(mount.caller, file.ino, file.handle, LOCK, true);
  const waiting = call(mount, file).catch(({ code }) => code);
  (mount.fs.lockHandle(file.handle) as LockHandle).lockState = "lost";
  expect(await waiting).toBe("EIO");
  await mount.opened.close();
  expect(await other.read(name)).toBe("current");
});

test.each([0, OpenFlag.O_TRUNC])(
  "a file that has lost writes works for a new descriptor while an old one still fails: flags %d",
  async (flags) => {
    const name = `lost-${flags}`;
    await other.put(name, "old");
    const old = await other.open(name);
    await other.write(old, "lost", 3);
    other.opened.writer.lose(await other.volume.namespace.get(old.ino));
    const { handle } = await other.fs.open(other.caller, old.ino, OpenFlag.O_RDWR | flags);
    const reopened = { ino: old.ino, handle };
    await other.write(reopened, "new", 0);
    expect(await outcomeOf(other.write(old, "stale", 7))).toBe("EIO");
    expect(await outcomeOf(Promise.try(() => other.fs.fsync(other.caller, old.ino, old.handle)))).toBe("EIO");
    expect(await outcomeOf(other.close(old))).toBe("EIO");
    await other.close(reopened);
    expect(await other.read(name)).toBe("new");
  },
);

test.each(["fsync", "close"])(
  "[WRITE-5] a waiting %s fails if its writes are lost, although another process reopens the file",
  async (call) => {
    await other.put(call, "old");
    const old = await other.open(call);
    await other.write(old, "lost", 3);
    const inode = await other.volume.namespace.get(old.ino);
    const busy = Promise.withResolvers<void>();
    void inode.locked(() => busy.promise);
    const waiting = outcomeOf(call === "fsync" ? other.fs.fsync(other.caller, old.ino, old.handle) : other.close(old));
    other.opened.writer.lose(inode);
    const reopening = other.fs.open(other.caller, old.ino, OpenFlag.O_RDWR);
    await new Promise((resolve) => setImmediate(resolve));
    busy.resolve();
    const { handle } = await reopening;
    expect(await waiting).toBe("EIO");
    await other.close({ ino: old.ino, handle });
  },
);
