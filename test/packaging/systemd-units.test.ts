/** systemd accepts the units in contrib/systemd, and their commands work. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountArguments, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, KISEKI, onCleanUp, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

const DIRECTORY = join(import.meta.dir, "../../contrib/systemd");
const GENERATOR = "kiseki-generator";
const UNITS = readdirSync(DIRECTORY)
  .filter((name) => name !== GENERATOR)
  .toSorted();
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
    "kiseki-backup.service",
    "kiseki-backup.timer",
    "kiseki-cache-scrub-boot.service",
    "kiseki-cache-scrub.service",
    "kiseki-cache-scrub.timer",
    "kiseki-mountpoint@.service",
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

/** The last command line of a setting, as systemd runs it: without a shell. */
function command(unit: string, setting: string, instance: string, variables: Record<string, string>): string[] {
  const line = [...readFileSync(join(units, unit), "utf8").matchAll(new RegExp(`^${setting}=-?(.*)$`, "gm"))].at(-1)?.[1] ?? "";
  return Array.from(line.matchAll(/'([^']*)'|\S+/g), ([word, quoted]) =>
    (quoted ?? word)
      .replaceAll("$$", "$")
      .replace("%f", instance)
      .replace("%i", basename(dirname(instance)))
      .replace(/\$\{(\w+)\}/, (_, name: string) => variables[name] ?? ""),
  );
}

test("[BOOT-4, BOOT-5] the commands of kiseki@.service mount, replace the mount process, unmount in use, and protect the mountpoint", async () => {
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
  const execute = (setting: string) => {
    const [program = "", ...rest] = command("kiseki@.service", setting, path, env);
    return runOk(program, rest, { env });
  };
  const unprotect = (): void => void Bun.spawnSync(["chattr", "-i", path]);
  onCleanUp({ end: unprotect, endNow: unprotect });
  for (const setting of ["ExecStartPre", "ExecStart", "ExecStartPre"]) await execute(setting);
  expect(isMounted(path)).toBe(true);
  // systemd identifies the service's main process by this file.
  const [pidFile = ""] = command("kiseki@.service", "PIDFile", path, env);
  const before = readFileSync(pidFile, "utf8");
  await execute("ExecReload");
  const after = readFileSync(pidFile, "utf8");
  expect(after).not.toBe(before);
  expect(findRuntimeEntry(path)?.keeper?.pid).toBe(Number(after));
  // The flush reports a lost change only once, so systemd must not ignore its status.
  expect(readFileSync(join(units, "kiseki@.service"), "utf8")).not.toMatch(/^ExecStop=-/m);
  // The writer has its directory in the mount, and prints the name of each file that it has closed.
  const script = "for ((i = 0; ; i++)); do echo $i > $i || exit; echo $i; sleep 0.1; done";
  const writer = Bun.spawn(["bash", "-c", script], { cwd: path, stderr: "ignore" });
  await until(() => readdirSync(path).length > 0);
  await execute("ExecStop");
  const closed = (await writer.stdout.text()).trimEnd().split("\n");
  expect(() => writeFileSync(join(path, "stray"), "")).toThrow("EPERM");
  // At shutdown, systemd may have unmounted already.
  await execute("ExecStop");
  await execute("ExecStart");
  expect(closed.filter((name) => readFileSync(join(path, name), "utf8") !== `${name}\n`)).toEqual([]);
  await execute("ExecStop");
  expect(isMounted(path)).toBe(false);
});

test("[BOOT-5] the generator orders the mounts of fstab, gives kiseki@ a mount unit, and puts the node after its directories", async () => {
  const directory = tempDirectory("generator-");
  const script = `mount -t tmpfs none /etc/systemd/system && cd /etc/systemd/system
    mkdir remote-fs.target.wants kiseki-node.service.d
    ln -s kiseki@.service remote-fs.target.wants/kiseki@mnt-unit.service
    printf '[Service]\\nReadWritePaths=-/nfs/chunks "/disk 2"\\n' > kiseki-node.service.d/override.conf
    printf '[Mount]\\nType=kiseki\\nTimeoutSec=1h\\n' > mnt-own.mount
    printf '%s\\n' 'n:1/t /mnt/a\\040b kiseki _netdev' 'n:1/t /mnt/user/ fuse.kiseki user' 'n:/ /nfs nfs defaults' > fstab
    LIBMOUNT_FSTAB=$PWD/fstab "$0" "$1" "$1" "$1"
    cd "$1" && grep -rE '^(After|Requires|TimeoutSec)=' | sed 's,.d/10-kiseki.conf,,' | LC_ALL=C sort`;
  const output = await runOk("unshare", ["--mount", "sh", "-ec", script, join(DIRECTORY, GENERATOR), directory]);
  expect(output.trimEnd().split("\n")).toEqual([
    "kiseki-node.service:After=disk\\x202.mount",
    "kiseki-node.service:After=nfs-chunks.mount",
    "kiseki-node.service:After=nfs.mount",
    "mnt-a\\x20b.mount:After=kiseki-mountpoint@mnt-a\\x20b.service",
    "mnt-a\\x20b.mount:After=kiseki-node.service",
    "mnt-a\\x20b.mount:TimeoutSec=25min",
    "mnt-own.mount:After=kiseki-mountpoint@mnt-own.service",
    "mnt-own.mount:After=kiseki-node.service",
    "mnt-unit.mount:After=kiseki@mnt-unit.service",
    "mnt-unit.mount:Requires=kiseki@mnt-unit.service",
    "mnt-user.mount:After=kiseki-node.service",
    "mnt-user.mount:TimeoutSec=25min",
  ]);
});

test("the command of kiseki-cache-scrub.service scrubs the directory that its environment names", async () => {
  const cacheDir = join(tempDirectory("cache-"), "cache");
  mkdirSync(cacheDir, { mode: 0o700 });
  chmodSync(cacheDir, 0o700);
  const [program = "", ...rest] = command("kiseki-cache-scrub.service", "ExecStart", "", {});
  expect(await runOk(program, rest, { env: { KISEKI_CACHE_DIR: cacheDir } })).toBe(`${cacheDir}: nothing to scrub\n`);
});
