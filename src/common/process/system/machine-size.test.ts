import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { controlGroupLimits } from "./machine-size.ts";

const top = mkdtempSync(join(tmpdir(), "kiseki-size-"));
afterAll(() => rmSync(top, { recursive: true }));

/** Limits from a tree of files, in which ROOT stands for the tree's path. */
function limitsOf(files: Record<string, string>) {
  const root = mkdtempSync(join(top, "tree-"));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), `${text.replaceAll("ROOT", root)}\n`);
  }
  return controlGroupLimits(root);
}

test("the lowest limit of a group and its ancestors counts", () => {
  const limits = limitsOf({
    cgroup: "0::/slice/node",
    mountinfo: "1 0 0:1 / ROOT/v2 rw - cgroup2 cgroup2 rw",
    "v2/slice/cpu.max": "650000 100000",
    "v2/slice/memory.max": "max",
    "v2/slice/node/cpu.max": "max 100000",
    "v2/slice/node/memory.max": "9000",
    "v2/slice/node/memory.high": "8000",
  });
  expect(limits).toEqual({ cpus: 6.5, memoryBytes: 8000 });
});

test("a container's limits are found in cgroups of version 1", () => {
  const limits = limitsOf({
    cgroup: "4:memory:/docker/1\n3:cpu,cpuacct:/docker/1\n2:cpuset:/",
    mountinfo: "1 0 0:1 /docker/1 ROOT/cpu rw - cgroup cgroup rw,cpu,cpuacct\n2 0 0:2 /docker/1 ROOT/memory rw - cgroup cgroup rw,memory",
    "cpu/cpu.cfs_quota_us": "200000",
    "cpu/cpu.cfs_period_us": "100000",
    "memory/memory.limit_in_bytes": "4096",
  });
  expect(limits).toEqual({ cpus: 2, memoryBytes: 4096 });
});

test("without cgroups there is no limit", () => {
  expect(limitsOf({})).toEqual({ cpus: Number.POSITIVE_INFINITY, memoryBytes: Number.POSITIVE_INFINITY });
});
