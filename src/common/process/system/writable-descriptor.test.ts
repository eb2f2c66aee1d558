import { expect, test } from "bun:test";
import { parseMountinfo } from "./mountinfo.ts";
import { accessOf } from "./writable-descriptor.ts";

const MOUNTS = parseMountinfo(`30 1 0:50 / /whole rw - fuse.kiseki node rw
31 1 0:50 / /reader ro - fuse.kiseki node rw
32 1 0:50 /sub /part rw - fuse.kiseki node rw
33 1 0:50 / /remounted rw - fuse.kiseki node ro
34 1 0:50 / /covered rw - fuse.kiseki node rw
35 34 0:50 /sub /covered/sub ro - fuse.kiseki node rw`);

test.each([
  ["a writable mount", "mnt_id:\t30\nino:\t7\n", null, []],
  ["another file", "mnt_id:\t30\nino:\t8\n", "/whole", undefined],
  ["a read-only bind mount", "mnt_id:\t31\nino:\t7\n", "/reader", undefined],
  ["a read-only filesystem", "mnt_id:\t33\nino:\t7\n", "/remounted", undefined],
  ["an unknown mount", "mnt_id:\t99\nino:\t7\n", "/whole", undefined],
  ["a tree with a read-only part", "mnt_id:\t34\nino:\t7\n", "/covered", ["/sub"]],
  ["a directory next to a read-only part", "mnt_id:\t34\nino:\t7\n", "/covered/sub2", []],
  ["a directory that was covered since", "mnt_id:\t34\nino:\t7\n", "/covered/sub/deep", [""]],
  ["an unknown path near a read-only part", "mnt_id:\t34\nino:\t7\n", null, null],
  ["a dropped name near a read-only part", "mnt_id:\t34\nino:\t7\n", "/covered/sub (deleted)", null],
  ["a mount with a read-only part, before Linux 5.14", "mnt_id:\t34\n", "/covered/sub2", null],
  ["the whole filesystem, before Linux 5.14", "mnt_id:\t30\n", "/whole", []],
  ["a subdirectory, before Linux 5.14", "mnt_id:\t32\n", "/part", undefined],
  ["a descriptor that was closed", "", null, undefined],
])("write access through %s", (_what, fdinfo, path, readOnlyParts) => {
  expect(accessOf(fdinfo, path, MOUNTS, { device: "0:50", ino: 7 })?.readOnlyParts).toEqual(readOnlyParts);
});
