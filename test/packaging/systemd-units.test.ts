/** systemd accepts the units in contrib/systemd, and their commands work. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountArguments, mountpoint } from "../support/cli.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

const DIRECTORY = join(import.meta.dir, "../../contrib/systemd");
const UNITS = readdirSync(DIRECTORY).toSorted();
const INSTALLED = "/usr/local/bin/kiseki";

let units = "";
beforeAll(() => {
  units = tempDirectory("units-");
  // systemd-analyze requires the executables to exist, and this one may not be installed.
  for (const name of UNITS) writeFileSync(join(units, name), readFileSync(join(DIRECTORY, name), "utf8").replaceAll(INSTALLED, KISEKI));
});
afterAll(cleanUp);

test("the units match the documentation", () => {
  expect(UNITS).toEqual([
    "kiseki-cache-scrub-boot.service",
    "kiseki-cache-scrub.service",
    "kiseki-cache-scrub.timer",
    "kiseki-node.service",
    "kiseki@.service",
  ]);
});

// systemd-analyze exits with 0 despite unknown settings, so the test requires empty output.
test.each(UNITS)("systemd-analyze verify accepts %s", async (name) => {
  const { status, stdout, stderr } = await run("systemd-analyze", ["verify", "--man=no", join(units, name)]);
  expect({ status, stdout, stderr }).toEqual({ status: 0, stdout: "", stderr: "" });
});

test("the node's unit is sandboxed", async () => {
  const text = await runOk("systemd-analyze", ["security", "--offline=true", "--json=short", join(units, "kiseki-node.service")]);
  // The exposure score of each of systemd's security checks.
  const open = (JSON.parse(text) as { exposure: string | null }[]).map(({ exposure }) => Number(exposure ?? 0));
  expect(open.reduce((sum, exposure) => sum + exposure, 0)).toBeLessThanOrEqual(3);
});

test("the scrub runs at boot, and a minute after the last one", async () => {
  const timer = readFileSync(join(DIRECTORY, "kiseki-cache-scrub.timer"), "utf8");
  expect(timer).toMatch(/^OnBootSec=1s$/m);
  expect(timer).toMatch(/^OnUnitInactiveSec=60s$/m);
});

test("the timer makes a boot scrub before it empties /tmp", async () => {
  const verify = ["verify", "--man=no", join(units, "kiseki-cache-scrub.timer")];
  const { stdout, stderr } = await run("systemd-analyze", verify, { env: { SYSTEMD_LOG_LEVEL: "debug" } });
  expect(stdout + stderr).toContain("Installed new job kiseki-cache-scrub-boot.service/start");
  expect(stdout + stderr).not.toContain("ordering cycle");
  expect(command("kiseki-cache-scrub-boot.service", "Before", "", {})).toContain("systemd-tmpfiles-setup.service");
});

/** A command line of a setting, by default its last, as systemd runs it: without a shell. */
function command(unit: string, setting: string, instance: string, variables: Record<string, string>, index = -1): string[] {
  const line = [...readFileSync(join(units, unit), "utf8").matchAll(new RegExp(`^${setting}=-?(.*)$`, "gm"))].at(index)?.[1] ?? "";
  return Array.from(line.matchAll(/'([^']*)'|\S+/g), ([word, quoted]) =>
    (quoted ?? word)
      .replaceAll("$$", "$")
      .replace("%f", instance)
      .replace("%i", basename(dirname(instance)))
      .replace(/\$\{(\w+)\}/, (_, name: string) => variables[name] ?? ""),
  );
}

test("the commands of kiseki@.service mount, replace the mount process, and unmount", async () => {
  const node = await TestNode.start();
  const path = mountpoint();
  const args = await mountArguments(node);
  const value = (option: string) => args[args.indexOf(option) + 1] ?? "";
  const env = {
    KISEKI_DATA_ADDR: value("--data-addr"),
    KISEKI_CREDENTIALS: value("--credentials"),
    KISEKI_MOUNT_OPTIONS: "rw,cache_l1_max=64M",
    KISEKI_CACHE_DIR: tempDirectory("cache-"),
  };
  for (const setting of ["ExecStartPre", "ExecStart"]) {
    const [program = "", ...rest] = command("kiseki@.service", setting, path, env);
    await runOk(program, rest, { env });
  }
  expect(isMounted(path)).toBe(true);
  // systemd identifies the service's main process by this file.
  const [pidFile = ""] = command("kiseki@.service", "PIDFile", path, env);
  const before = readFileSync(pidFile, "utf8");
  const [program = "", ...rest] = command("kiseki@.service", "ExecReload", path, env);
  await runOk(program, rest);
  const after = readFileSync(pidFile, "utf8");
  expect(after).not.toBe(before);
  expect(findRuntimeEntry(path)?.keeper?.pid).toBe(Number(after));
  // The flush reports a lost change only once, so systemd must not ignore its status.
  expect(readFileSync(join(units, "kiseki@.service"), "utf8")).not.toMatch(/^ExecStop=-/m);
  const [shell = "", ...flush] = command("kiseki@.service", "ExecStop", path, env, 0);
  await runOk(shell, flush, { env });
  const statusAfter = async (exit: number) => {
    const words = flush.map((word) => word.replace(/\S+ flush/, `sh -c 'exit ${exit}'`));
    return (await run(shell, words)).status;
  };
  // After a timeout, the stop goes on with kiseki umount.
  expect([await statusAfter(124), await statusAfter(1)]).toEqual([0, 1]);
  for (const setting of ["ExecStop", "ExecStopPost"]) {
    const [program = "", ...rest] = command("kiseki@.service", setting, path, env);
    const { status } = await run(program, rest, { env });
    if (setting === "ExecStop") expect(status).toBe(0);
    expect(isMounted(path)).toBe(false);
  }
});

test("the command of kiseki-cache-scrub.service scrubs the directory that its environment names", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  mkdirSync(cacheDir, { mode: 0o700 });
  chmodSync(cacheDir, 0o700);
  const [program = "", ...rest] = command("kiseki-cache-scrub.service", "ExecStart", "", {});
  expect(await runOk(program, rest, { env: { KISEKI_CACHE_DIR: cacheDir } })).toBe(`${cacheDir}: nothing to scrub\n`);
});
