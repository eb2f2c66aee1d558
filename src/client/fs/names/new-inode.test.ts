import { expect, spyOn, test } from "bun:test";
import { caller, ROOT, TestFilesystem } from "#client/assembly/testing/filesystem.ts";
import { TestNode } from "#node/testing/node.ts";
import { outcomeOf } from "#test/support/mount/local-mount.ts";

// The kernel's lock excludes this for an application's calls, but not for those that create the directories of the trash.
test("a late response to a mkdir keeps the entries that other calls of the mount have added since", async () => {
  await using ends = new AsyncDisposableStack();
  const node = ends.adopt(await TestNode.start(), (started) => started.stop());
  const [mount, other] = await TestFilesystem.pair(node);
  for (const each of [mount, other]) ends.defer(() => each.end());
  const { fs } = mount;
  const mkdir = (parent: number, name: string) => outcomeOf(fs.mkdir(caller(), parent, name, 0o755));
  const call = mount.node.call.bind(mount.node);
  const outcomes: string[] = [];
  let isFirst = true;
  spyOn(mount.node, "call").mockImplementation(async (op, ...rest) => {
    const result = await call(op, ...rest);
    if (op !== "commit" || !isFirst) return result;
    isFirst = false;
    outcomes.push(await mkdir(ROOT, "trash"));
    outcomes.push(await mkdir((await fs.lookup(ROOT, "trash")).ino, "day"));
    return result;
  });

  const { ino } = await fs.mkdir(caller(), ROOT, "trash", 0o755);
  outcomes.push(await mkdir(ino, "day"));
  expect(outcomes).toEqual(["EEXIST", "ok", "EEXIST"]);
  expect((await fs.getattr(ino)).nlink).toBe(3);
});
