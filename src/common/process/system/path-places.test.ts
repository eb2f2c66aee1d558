import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseMountinfo } from "./mountinfo.ts";
import { PathPlaces } from "./path-places.ts";

const top = realpathSync(mkdtempSync(join(tmpdir(), "places-")));
afterAll(() => rmSync(top, { recursive: true }));

mkdirSync(join(top, "home"));
const LINKS = { relative: "site/mnt/a", absolute: `${top}/relative`, loop: "loop", "home/data": "../site/mnt", sibling: "site/other" };
for (const [name, target] of Object.entries(LINKS)) symlinkSync(target, join(top, name));

const BEFORE = `1 0 0:1 / / rw - nfs4 boot:/ rw
2 1 0:2 / ${top}/home rw - nfs4 home:/ rw
3 1 8:1 /export ${top}/site rw shared:5 - ext4 /dev/sda1 rw
4 1 8:1 / ${top}/peer rw shared:5 - ext4 /dev/sda1 rw
5 1 8:1 /export ${top}/slave rw master:5 - ext4 /dev/sda1 rw
6 1 8:1 /export ${top}/private rw - ext4 /dev/sda1 rw
`;
const MOUNTED = `${BEFORE}7 3 0:7 / ${top}/site/mnt rw - fuse.kiseki a rw
8 1 0:7 /software ${top}/apps rw - fuse.kiseki a rw
9 1 0:9 / ${top}/second rw - fuse.kiseki a rw
`;
const placesIn = (table: string): PathPlaces => new PathPlaces(`${top}/site/mnt`, parseMountinfo(table));

test.each([
  ["site/mnt", "inside"],
  ["site/mnt2", "local"],
  ["site/mnt/../other", "inside"],
  ["absolute/b", "inside"],
  ["sibling/../mnt", "inside"],
  ["loop/a", "local"],
  ["peer/export/mnt/a", "inside"],
  ["slave/mnt/a", "inside"],
  ["private/mnt/a", "local"],
  ["home/data/a", "remote"],
] as const)("before the mount exists, %s is %s", (path, place) => {
  expect(placesIn(BEFORE).of(`${top}/${path}`)).toBe(place);
});

test("a link on a remote filesystem is followed on request", () => {
  expect(placesIn(BEFORE).of(`${top}/home/data/a`, true)).toBe("inside");
});

test("a bind mount of a running mount is inside it, and a second mount is not", () => {
  expect(["apps/lib", "second/lib"].map((path) => placesIn(MOUNTED).of(`${top}/${path}`))).toEqual(["inside", "remote"]);
});
