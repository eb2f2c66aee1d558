import { expect, test } from "bun:test";
import { parseMountinfo } from "./mountinfo.ts";
import { givesAccess } from "./writable-descriptor.ts";

const MOUNTS = parseMountinfo(`30 1 0:50 / /whole rw - fuse.kiseki node rw
31 1 0:50 / /reader ro - fuse.kiseki node rw
32 1 0:50 /sub /part rw - fuse.kiseki node rw
33 1 0:50 / /remounted rw - fuse.kiseki node ro
34 1 0:50 / /covered rw - fuse.kiseki node rw
35 34 0:50 /sub /covered/sub ro - fuse.kiseki node rw`);

test.each([
  ["a writable mount", "mnt_id:\t30\nino:\t7\n", true, true],
  ["another file", "mnt_id:\t30\nino:\t8\n", true, false],
  ["a read-only bind mount", "mnt_id:\t31\nino:\t7\n", true, false],
  ["a read-only filesystem", "mnt_id:\t33\nino:\t7\n", true, false],
  ["an unknown mount", "mnt_id:\t99\nino:\t7\n", true, false],
  ["a tree with a read-only part", "mnt_id:\t34\nino:\t7\n", true, false],
  ["a file beside a read-only part", "mnt_id:\t34\nino:\t7\n", false, true],
  ["the whole filesystem, before Linux 5.14", "mnt_id:\t30\n", true, true],
  ["a subdirectory, before Linux 5.14", "mnt_id:\t32\n", true, false],
  ["a descriptor that was closed", "", true, false],
])("write access through %s", (_what, fdinfo, isTree, expected) => {
  expect(givesAccess(fdinfo, MOUNTS, { device: "0:50", ino: 7, isTree })).toBe(expected);
});
