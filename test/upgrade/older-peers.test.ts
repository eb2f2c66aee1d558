/** This release's tools against running mounts, staging daemons and nodes of earlier releases, and the other way round. */
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { mountpoint } from "../support/cli.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { isMounted } from "../support/mount/test-mount.ts";
import { releaseBinary } from "../support/releases.ts";

setDefaultTimeout(600_000);
afterAll(cleanUp);

const kiseki = (...args: string[]): Promise<string> => runOk(KISEKI, args);
const json = async (...args: string[]) => JSON.parse(await kiseki(...args, "--json"));

const LONG_RELEASES = [
  ["b296cb5", "0.7.0"],
  ["33b4492", "0.8.0"],
  ["b89ec4c", "0.9.0"],
] as const;

describe.each([
  ["c722b16", "0.1.0"],
  ["49f8500", "0.1.0"],
  ["01afa83", "0.4.0"],
  ["570f43d", "0.5.0"],
  ["0790f0e", "0.6.0"],
  ...(IS_LONG ? LONG_RELEASES : []),
  ["6b1f529", "0.10.0"],
] as const)("release %s", (release, version) => {
  const isFirst = release === "c722b16";
  let binary: string;
  let node: TestNode;
  let mount: TestMount;

  beforeAll(async () => {
    binary = await releaseBinary(release);
    node = await TestNode.start({ binary });
    mount = await TestMount.mount(node, { binary, path: mountpoint() });
    await runOk("sh", ["-ec", "mkdir set; seq 100000 > set/file; sync set/file"], { cwd: mount.path });
  });

  test("status and cache stats show its mount", async () => {
    const warning = expect.stringContaining(
      isFirst ? "older release that cannot report its connection" : `the mount runs version ${version}`,
    );
    expect(await json("status", mount.path)).toMatchObject({ state: "warning", pid: mount.pid, tenant: "t", warnings: [warning] });
    expect(await kiseki("status", mount.path)).toContain(`process      ${mount.pid}, version ${version}`);
    expect(await json("cache", "stats", mount.path)).toMatchObject({ pid: mount.pid, mountpoint: mount.path, mode: "organic" });
    expect(await kiseki("cache", "stats", mount.path)).toContain(isFirst ? "does not report its connection" : "transport tcp");
  });

  test("status shows its node", async () => {
    const lines = (await run(KISEKI, ["status", "--json"])).stdout.trim().split("\n");
    const told = lines.map((line) => JSON.parse(line)).find(({ pid }) => pid === node.pid);
    expect(told).toMatchObject({ dataDir: node.dataDir, ...(isFirst ? { state: "older" } : { version, problems: [] }) });
  });

  test("each tool works on its mount, or says in one line what the mount cannot do", async () => {
    for (const [ability, shown, ...args] of [
      ["report its requests", '"time"', "stats", mount.path, "--count", "1", "--interval", "0.1s", "--json"],
      ["be profiled", '"operations"', "profile", mount.path, "--count", "1", "--interval", "0.1s", "--json"],
      ["describe a file", '"size":"588895"', "info", join(mount.path, "set/file"), "--json"],
      ["report quotas", '"tenant":"t"', "quota", mount.path, "--json"],
    ] as [string, string, ...string[]][]) {
      const why = `its process is of an older release that cannot ${ability}: unmount it and mount it again with this release`;
      const expected = isFirst
        ? { status: 1, stdout: "", stderr: `kiseki: ${mount.path}: ${why}\n` }
        : { status: 0, stdout: expect.stringContaining(shown), stderr: "" };
      expect(await run(KISEKI, args)).toEqual(expected);
    }
    expect(await json("warmup", join(mount.path, "set"))).toMatchObject({ files: 1, bytes: 588_895 });
    await kiseki("stage", join(mount.path, "set"));
    expect(await json("cache", "wipe", mount.path)).toMatchObject({ datasets: 1 });
    if (!isFirst) return;
    const refused = await run(KISEKI, ["mount", "--replace", mount.path]);
    expect(refused).toMatchObject({ status: 1, stderr: expect.stringContaining("cannot hand the mount over") });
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

test("the tools of earlier releases read this release's mount", async () => {
  const mount = await TestMount.mount(await TestNode.start(), { path: mountpoint() });
  for (const [release, ...command] of [
    ["c722b16", "cache", "stats"],
    ["49f8500", "cache", "stats"],
    ["49f8500", "status"],
    ["01afa83", "status"],
    ["570f43d", "status"],
    ["0790f0e", "status"],
    ["b296cb5", "status"],
    ["33b4492", "status"],
    ["b89ec4c", "status"],
    ["6b1f529", "status"],
  ] as const) {
    expect(JSON.parse(await runOk(await releaseBinary(release), [...command, mount.path, "--json"])).pid).toBe(mount.pid);
  }
  await mount.unmount();
});
