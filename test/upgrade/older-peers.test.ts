/** This release's tools against running mounts, staging daemons and nodes of the last release, and the other way round. */

import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { mountpoint } from "../support/cli.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { isMounted } from "../support/mount/test-mount.ts";
import { RELEASE, releaseBinary } from "../support/releases.ts";

setDefaultTimeout(600_000);
afterAll(cleanUp);

const kiseki = (...args: string[]): Promise<string> => runOk(KISEKI, args);
const json = async (...args: string[]) => JSON.parse(await kiseki(...args, "--json"));

const binary = await releaseBinary();
const { version } = RELEASE;

describe("the last release", () => {
  let node: TestNode;
  let mount: TestMount;

  beforeAll(async () => {
    node = await TestNode.start({ binary });
    mount = await TestMount.mount(node, { binary, path: mountpoint() });
    await runOk("sh", ["-ec", "mkdir set; seq 100000 > set/file; sync set/file"], { cwd: mount.path });
  });

  test("status and cache stats show its mount", async () => {
    const warnings = version === VERSION ? [] : [expect.stringContaining(`the mount runs version ${version}`)];
    expect(await json("status", mount.path)).toMatchObject({ pid: mount.pid, tenant: "t", problems: [], warnings });
    expect(await kiseki("status", mount.path)).toContain(`process      ${mount.pid}, version ${version}`);
    expect(await json("cache", "stats", mount.path)).toMatchObject({ pid: mount.pid, mountpoint: mount.path, mode: "organic" });
    expect(await kiseki("cache", "stats", mount.path)).toContain("transport tcp");
  });

  test("status shows its node", async () => {
    const lines = (await run(KISEKI, ["status", "--json"])).stdout.trim().split("\n");
    const told = lines.map((line) => JSON.parse(line)).find(({ pid }) => pid === node.pid);
    expect(told).toMatchObject({ dataDir: node.dataDir, version, problems: [] });
  });

  test("[QUOTA-6] namespace list -l says that its node needs an upgrade", async () => {
    const args = ["namespace", "list", "-l", "--data-addr", node.addr, "--credentials", await node.credentials("t")];
    expect(await run(KISEKI, args)).toEqual({
      status: 1,
      stdout: "",
      stderr: expect.stringMatching(/runs kiseki 0\.10\.0, .*; upgrade it/),
    });
  });

  test("each tool works on its mount", async () => {
    for (const [shown, ...args] of [
      ['"time"', "stats", mount.path, "--count", "1", "--interval", "0.1s", "--json"],
      ['"operations"', "profile", mount.path, "--count", "1", "--interval", "0.1s", "--json"],
      ['"size":"588895"', "info", join(mount.path, "set/file"), "--json"],
      ['"tenant":"t"', "quota", mount.path, "--json"],
    ] as [string, ...string[]][]) {
      expect(await run(KISEKI, args)).toEqual({ status: 0, stdout: expect.stringContaining(shown), stderr: "" });
    }
    expect(await json("warmup", join(mount.path, "set"))).toMatchObject({ files: 1, bytes: 588_895 });
    await kiseki("stage", join(mount.path, "set"));
    expect(await json("cache", "wipe", mount.path)).toMatchObject({ datasets: 1 });
  });

  test("its staging daemon is listed and released", async () => {
    const where = ["--cache-dir", join(tempDirectory("daemon-"), "cache")];
    const connection = ["--data-addr", node.addr, "--tenant", "t", "--credentials", await node.credentials("t")];
    await runOk(binary, ["stage", "--dataset", "/set", "--daemon", ...connection, ...where]);
    try {
      expect(await kiseki("stage", "--status", ...where)).toMatch(/complete +\/set: 1 file/);
    } finally {
      expect(await kiseki("stage", "--release-all", ...where)).toContain("released 1 dataset");
    }
  });

  test("umount ends its mount", async () => {
    await mount.unmount();
    expect(isMounted(mount.path)).toBe(false);
  });
});

test("the tools of the last release read this release's mount", async () => {
  const mount = await TestMount.mount(await TestNode.start(), { path: mountpoint() });
  for (const command of [["status"], ["cache", "stats"]])
    expect(JSON.parse(await runOk(binary, [...command, mount.path, "--json"])).pid).toBe(mount.pid);
  for (const command of ["quota", "info", "du", "warmup", "flush", "fsck", "umount"]) await runOk(binary, [command, mount.path]);
  expect(isMounted(mount.path)).toBe(false);
});
