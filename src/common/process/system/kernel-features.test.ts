import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { isAtLeast, KERNEL_FEATURES, Kernel, OLDEST_KERNEL } from "./kernel-features.ts";

function init(flags: number, flags2?: number) {
  const request = Buffer.alloc(40 + (flags2 === undefined ? 16 : 64));
  request.writeUInt32LE(flags, 40 + 12);
  if (flags2 !== undefined) request.writeUInt32LE(flags2, 40 + 16);
  return request;
}

test.each([
  ["4.18.0-553.el8_10.x86_64", "4.18", true],
  ["4.18.0-553.el8_10.x86_64", "4.20", false],
  ["5.10.0-32-amd64", "5.2", true],
  ["6.12-rc1", "6.9", true],
  ["3.10.0-1160.el7.x86_64", "4.18", false],
  ["7.0", "6.9", true],
])("%s is at least %s: %p", (version, wanted, expected) => {
  expect(isAtLeast(version, wanted)).toBe(expected);
});

test("the flags of FUSE_INIT count for more than the version", () => {
  const backported = new Kernel(init(1 << 30, 1 << 3), "5.14.0-503.el9.x86_64", "");
  expect([backported.has("expireOnly"), backported.has("directIoMappings"), backported.has("pidfd")]).toEqual([true, false, true]);
  expect(new Kernel(init(0, 1 << 3), "6.12.0", "").has("expireOnly")).toBe(false);
  expect(new Kernel(init(1 << 28), "5.10.0", "").has("killPrivileges")).toBe(true);
});

test("a limit hides newer features", () => {
  const limited = new Kernel(init(0x7fff_ffff, 0xff), "6.12.0", "6.6");
  expect(limited.missing.map(({ name }) => name)).toEqual([
    "FUSE_PASSTHROUGH",
    "FUSE_NOTIFY_RESEND",
    "FUSE_NOTIFY_STORE that zeroes the rest of a page",
    "FUSE_ALLOW_IDMAP",
    "FUSE_SYNCFS for fuseblk filesystems",
    "FUSE_NO_OPEN_SUPPORT without the deadlock CVE-2025-68821",
    "FUSE_HAS_SYNCFS",
  ]);
});

test.each([
  ["4.18.0-553.el8_10.x86_64", "#1 SMP", false],
  ["5.10.0-32-amd64", "#1 SMP Debian 5.10.223-1 (2024-08-10)", true],
  ["5.14.0-570.el9.x86_64", "#1 SMP", false],
  ["5.15.0-170-generic", "#180-Ubuntu SMP", false],
  ["6.1.0-41-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.1.158-1 (2025-11-09)", false],
  ["6.1.0-43-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.1.162-1 (2026-02-08)", true],
  ["6.6.119", "", false],
  ["6.6.120", "", true],
  ["6.10.200", "", false],
  ["6.12.63+deb13-amd64", "", false],
  ["6.12.64", "", true],
  ["6.17.13", "", false],
  ["6.18.2", "", false],
  ["6.18.3-arch1", "", true],
  ["6.19.0", "", true],
  ["7.0.0", "", true],
])("[VIEW-1] %s (%s) is known to skip OPEN safely: %p", (version, build, expected) => {
  expect(new Kernel(null, version, "", build).has("noOpen")).toBe(expected);
});

test("only Linux 6.19 to 7.1.3 cannot expire an absent name", () => {
  const versions = ["4.18.0", "6.18.40", "6.19.0", "7.0.0-14-generic", "7.1.3", "7.1.4", "7.2.0", "7.10.1"];
  expect(versions.filter((version) => !new Kernel(null, version, "").has("absenceExpiry"))).toEqual(versions.slice(2, 5));
});

test("exactly the features that the oldest kernel lacks, or that a later one has broken, have a fallback", () => {
  const withFallback = Object.values(KERNEL_FEATURES).filter(({ fallback, brokenIn }) => fallback !== null && brokenIn === undefined);
  expect(new Kernel(null, OLDEST_KERNEL, "").missing).toEqual(withFallback);
});

test("docs/reference/KERNELS.md has the list", () => {
  const page = readFileSync(join(import.meta.dir, "../../../../docs/reference/KERNELS.md"), "utf8");
  const rows = Object.values(KERNEL_FEATURES).flatMap(({ name, since, fallback }) =>
    fallback === null ? [] : `| ${since} | ${name} | ${fallback} |`,
  );
  expect(page.split("\n").filter((line) => /^\| \d+\.\d+ \| (FUSE|FOPEN|\w+\(2\))/.test(line))).toEqual(rows);
});
