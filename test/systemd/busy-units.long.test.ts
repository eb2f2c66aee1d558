// @needs root, systemd-analyze, chattr
/** The units and the generator of contrib/systemd, under a real systemd. */
import { afterAll, expect, test } from "bun:test";
import { chmodSync, copyFileSync, cpSync, mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

/** The first boot has an outage of 130 s, and a shutdown that waits 70 s for busy mounts. */
const BOOT_TIMEOUT_MS = 600_000;

test(
  "[BOOT-1, BOOT-4, BOOT-5] busy units stop, restart and reboot in order, and lose no closed file",
  async () => {
    const directory = tempDirectory("systemd-");
    // The node's user runs the binary from here.
    chmodSync(directory, 0o755);
    mkdirSync(join(directory, "disk"));
    copyFileSync(KISEKI, join(directory, "kiseki"));
    copyFileSync(join(import.meta.dir, "busy-units.sh"), join(directory, "script"));
    for (const part of ["systemd", "package"])
      cpSync(join(import.meta.dir, "../../contrib", part), join(directory, "contrib", part), { recursive: true });
    const boot = async (): Promise<string[]> => {
      rmSync(join(directory, "status"), { force: true });
      const { status, stdout } = await run(join(import.meta.dir, "boot.sh"), [directory], { timeoutMs: BOOT_TIMEOUT_MS });
      return [...stdout.trimEnd().split("\n"), `status ${status}`];
    };

    expect(await boot()).toEqual([
      "restart: 0 lost",
      "active, success",
      "stop: 0 lost",
      "inactive, success",
      "/mnt/unit: refuses writes",
      "service-on-unit: 0 lost, final state closed",
      "stopped with its service: inactive inactive",
      "the busy mount of fstab is active",
      "/mnt/fstab: refuses writes",
      "outage-unit: 0 lost",
      "outage-soft: 0 lost",
      "status 0",
    ]);
    expect(await boot()).toEqual([
      "when etcd stopped, the node was inactive",
      "service-on-unit: 0 lost, final state closed",
      "service-on-fstab: 0 lost, final state closed",
      "reboot-unit: 0 lost",
      "reboot-fstab: 0 lost",
      "reboot-command: 0 lost",
      "/mnt/fstab rw,nosuid,nodev,relatime",
      "/mnt/unit rw,nosuid,nodev,relatime",
      "status 0",
    ]);
  },
  2 * BOOT_TIMEOUT_MS,
);
