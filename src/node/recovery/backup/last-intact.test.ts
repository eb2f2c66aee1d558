import { expect, test } from "bun:test";
import { sparedPoints } from "./last-intact.ts";

const path = (name: string): string => `tenants/t/namespaces/${name}/shard.db`;
const point = (all: string[], corrupt?: string[], damages = corrupt?.length) => ({
  files: all.map((name) => ({ path: path(name) })),
  corrupt: corrupt?.map(path),
  damages,
});
const spared = (...points): string[] => [...sparedPoints(new Map(points.map((one, i) => [`${i}`, one])), `${points.length - 1}`)].sort();
const BOTH = ["a", "b"];

test("[BACKUP-18] each corrupt namespace keeps its last intact backup, though another was corrupt in it", () => {
  expect(spared(point(BOTH, []), point(BOTH, ["a"]), point(BOTH, ["a"]), point(BOTH, BOTH), point(BOTH, BOTH))).toEqual(["0", "2"]);
});

test("[BACKUP-18] a deleted namespace that is kept has the backups from before its deletion", () => {
  const retired = ["a", ".retired-9-1-b"];
  expect(spared(point(BOTH, ["a"]), point(BOTH, BOTH), point(retired, retired))).toEqual(["0", "2"]);
});

test("[BACKUP-18] a backup of an earlier release stays if it may be the last intact one", () => {
  expect(spared(point(BOTH, undefined, 0), point(BOTH, undefined, 0), point(BOTH, undefined, 3), point(BOTH, ["a"]))).toEqual(["1", "2"]);
});
