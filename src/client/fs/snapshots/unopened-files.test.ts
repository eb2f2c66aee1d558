import { afterAll, beforeAll, expect, test } from "bun:test";
import { ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { TestNode } from "#node/testing/node.ts";
import { NO_HANDLE } from "../posix/vfs.ts";

let node: TestNode;
let writer: TestFilesystem;
let reader: TestFilesystem;

beforeAll(async () => {
  node = await TestNode.start();
  [writer, reader] = await TestFilesystem.pair(node);
});
afterAll(async () => {
  await Promise.all([writer.end(), reader.end()]);
  await node.stop();
});

test("a read without a handle pins its inode until it ends, even if a wipe releases all handles", async () => {
  const text = "0123456789".repeat(11_000);
  await writer.put(ROOT, "sample", text);
  await (await node.client(writer.tenant)).call("snapshotCreate", { ns: "default", name: "v1", token: 0 });
  let ino = ROOT;
  for (const name of [".kiseki", "snapshots", "v1", "sample"]) ({ ino } = await reader.fs.lookup(ino, name));
  const { volume, number } = reader.fs.locate(ino);
  const inode = await volume.namespace.get(number);

  const reading = reader.read(ino, NO_HANDLE);
  const wiping = reader.fs.wipe();
  expect(inode.openCount).toBe(1);
  expect(await reading).toBe(text);
  await wiping;
  expect(inode.openCount).toBe(0);
});
