/** Which open files an fsync of a directory flushes. A mount here is a Filesystem without a kernel. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { TestNode } from "#node/testing/node.ts";
import { caller, ROOT, TestFilesystem } from "../testing/filesystem.ts";

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

test("[BUFFER-9] fsync of a directory flushes the files that have a name below it, and no others", async () => {
  const [mount, other] = await TestFilesystem.pair(node);
  const { fs } = mount;
  const mkdir = async (parent: number, name: string): Promise<number> => (await fs.mkdir(caller(), parent, name, 0o755)).ino;
  const [job, elsewhere] = [await mkdir(ROOT, "job"), await mkdir(ROOT, "elsewhere")];
  const [deep, movedIn] = [await mkdir(job, "deep"), await mkdir(elsewhere, "moved in")];
  const places = { direct: job, nested: deep, linked: elsewhere, relinked: job, renamed: elsewhere, carried: movedIn, outside: elsewhere };
  const files = new Map<string, number>();
  for (const [name, directory] of Object.entries(places)) files.set(name, await mount.put(directory, name, ""));
  const ino = (name: string): number => files.get(name) ?? 0;
  await fs.link(caller(), ino("linked"), job, "link");
  await fs.lookup(elsewhere, "linked");
  await fs.link(caller(), ino("relinked"), elsewhere, "link");
  await fs.unlink(caller(), elsewhere, "link");
  await other.fs.lookup(ROOT, "job");
  await other.fs.lookup(ROOT, "elsewhere");
  await other.fs.rename(caller(), elsewhere, "renamed", job, "renamed", 0);
  await other.fs.rename(caller(), elsewhere, "moved in", job, "moved in", 0);
  await other.fs.syncAll();
  await fs.lookup(ROOT, "elsewhere");
  await fs.lookup(elsewhere, "outside");

  for (const file of files.values()) {
    const { handle } = await fs.open(caller(), file, OpenFlag.O_WRONLY);
    await fs.write(caller(), file, handle, 0, Buffer.from("last"), false);
  }
  const { shard } = (await node.node.tenant(mount.tenant)).namespace("default");
  const versions = (): Promise<unknown[]> => Promise.all(files.values().map(async (file) => (await shard.inode(file, 0)).attr?.version));
  const before = await versions();
  await fs.fsyncdir(job);
  const after = await versions();
  expect([...files.keys()].filter((_, i) => after[i] === before[i])).toEqual(["outside"]);
  await Promise.all([mount.end(), other.end()]);
});

test("[BUFFER-9] fsync of a directory leaves another job's file alone, whatever has become of the leases on its path", async () => {
  const [mount, other] = await TestFilesystem.pair(node);
  const { fs } = mount;
  const mkdir = async (parent: number, name: string): Promise<number> => (await fs.mkdir(caller(), parent, name, 0o755)).ino;
  const scratch = await mkdir(ROOT, "scratch");
  const [job, elsewhere] = [await mkdir(scratch, "job"), await mkdir(scratch, "elsewhere")];
  const deep = await mkdir(job, "deep");
  const file = await mount.put(elsewhere, "state", "");
  const { handle } = await fs.open(caller(), file, OpenFlag.O_WRONLY);
  await other.fs.lookup(ROOT, "scratch");
  for (const name of ["job", "elsewhere"]) await other.fs.lookup(scratch, name);
  await other.fs.lookup(job, "deep");
  const { shard } = (await node.node.tenant(mount.tenant)).namespace("default");
  const isFlushedAfter = async (change: () => Promise<unknown>): Promise<boolean> => {
    await change();
    await Promise.all([other.fs.syncAll(), fs.syncAll()]);
    await fs.write(caller(), file, handle, 0, Buffer.from("last"), false);
    const before = (await shard.inode(file, 0)).attr?.version;
    await fs.fsyncdir(job);
    return (await shard.inode(file, 0)).attr?.version !== before;
  };

  expect(await isFlushedAfter(() => other.put(scratch, "third", "x"))).toBeFalse();
  expect(await isFlushedAfter(() => other.put(elsewhere, "sibling", "x"))).toBeFalse();
  expect(await isFlushedAfter(() => other.fs.rename(caller(), scratch, "elsewhere", ROOT, "moved", 0))).toBeFalse();
  expect(await isFlushedAfter(() => other.fs.rename(caller(), elsewhere, "state", scratch, "rotated", 0))).toBeFalse();
  expect(await isFlushedAfter(() => fs.link(caller(), file, elsewhere, "link"))).toBeFalse();
  expect(await isFlushedAfter(() => other.fs.rename(caller(), scratch, "rotated", deep, "rotated", 0))).toBeTrue();
  expect(await isFlushedAfter(() => other.fs.unlink(caller(), deep, "rotated"))).toBeFalse();
  expect(await isFlushedAfter(() => other.fs.rename(caller(), ROOT, "moved", deep, "moved", 0))).toBeTrue();
  await Promise.all([mount.end(), other.end()]);
});
