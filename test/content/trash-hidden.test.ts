/** No listing shows .kiseki, and paths into it work. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { ROOT, runOkAs } from "../support/posix/users.ts";

let node: TestNode;
let mount: TestMount;
const sh = (path: string, script: string): Promise<string> => runOkAs(ROOT, path, script);
/** The third listing comes from the kernel's cache. */
const LOOK = "ls -A; ls -A; ls -A; stat -c %h .; find . | sort; cat .kiseki/trash/*/*-gone";
const SEEN = "d\nd\nd\n3\n.\n./d\n./d/f\ngone\n";

beforeAll(async () => {
  node = await TestNode.start();
  mount = await TestMount.mount(node, { args: ["-o", "trash_days=2"] });
  await sh(mount.path, "mkdir d; echo f > d/f; echo gone > gone; rm gone; head -c 3M /dev/urandom > big; rm big; sync .");
});
afterAll(cleanUp);

test("[TRASH-3] listings and the link count omit .kiseki in live, snapshot and multi-namespace mounts", async () => {
  expect(await sh(mount.path, LOOK)).toBe(SEEN);
  await using all = await TestMount.mount(node, { namespace: "all", hasTenantKey: true });
  await runOk(KISEKI, ["snapshot", "create", join(all.path, "default"), "v1"]);
  expect(await sh(join(mount.path, ".kiseki/snapshots/v1"), LOOK)).toBe(SEEN);
  await using snapshot = await TestMount.mount(node, { args: ["-o", "snapshot=v1"] });
  for (const path of [snapshot.path, join(all.path, "default")]) expect(await sh(path, `stat -c %h .; ${LOOK}`)).toBe(`3\n${SEEN}`);
});

test("[TRASH-3] du and staging of the root skip the trash, and fsck checks it", async () => {
  await using other = await TestMount.mount(node, { args: ["-o", "trash_days=2"], hasTenantKey: true });
  const json = async (words: string): Promise<unknown> => JSON.parse((await sh(other.path, `kiseki ${words} --json | tail -1`)).trim());
  expect(await json("du .")).toMatchObject({ files: 1 });
  expect(await json("warmup .")).toMatchObject({ files: 1, bytes: 2 });
  expect(await sh(other.path, LOOK)).toBe(SEEN);
  expect(await sh(other.path, "rm d/f; kiseki trash restore d/f > /dev/null; cat d/f")).toBe("f\n");
  // The root, d and f; four directories of the trash, and its two files.
  expect(await json("fsck .")).toMatchObject({ inodes: 9 });
});

test("[TRASH-1] deletions in a subdir mount are listed, restored and emptied there", async () => {
  await using part = await TestMount.mount(node, { args: ["-o", "trash_days=2,subdir=/d"] });
  const script = "echo g > g; rm f g; ls -A; kiseki trash restore f > /dev/null; cat f; kiseki trash empty --json";
  expect(await sh(part.path, script)).toBe(`f\n${JSON.stringify({ path: part.path, entries: 1, bytes: 2, failed: 0 })}\n`);
  expect(await sh(mount.path, "ls .kiseki/trash/* | wc -l")).toBe("2\n");
});
