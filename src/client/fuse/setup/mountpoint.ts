/** Checks the mountpoint before mounting, so that each cause of failure gets its own message. */

import { accessSync, constants, existsSync, readFileSync } from "node:fs";
import { readdir, realpath, stat, statfs } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import { withTimeout } from "#common/async/timeout.ts";
import { orDefault } from "#common/or-default.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { procStatus } from "#common/process/system/proc-files.ts";
import { MNT_DETACH } from "#ffi/libc/constants.ts";
import { umount2 } from "#ffi/libc/libc.ts";
import { MountError } from "./mount-error.ts";
import { CONTAINER_FLAGS } from "./mount-failure.ts";

const DEVICE = "/dev/fuse";
/** The second part of the type in mountinfo and of `mount -t`: fuse.kiseki. */
export const SUBTYPE = "kiseki";
/** Timeout of the statfs(2) probe. A mount that takes longer counts as alive, not as stale. */
const STAT_TIMEOUT_MS = 3_000;

/**
 * Checks device, privileges and directory, and detaches a stale mount. Returns the absolute path without symbolic links. Throws MountError.
 */
export async function prepareMountpoint(path: string, options: { nonEmpty: boolean; allowOther: boolean }): Promise<string> {
  checkDevice();
  checkPrivileges(options.allowOther);
  const absolute = resolve(path);
  await clearStaleMount(absolute);
  const directory = await existingDirectory(absolute);
  if (mountAt(directory)?.type === `fuse.${SUBTYPE}`) {
    throw new MountError("already-mounted", `${directory}: kiseki is mounted there already: unmount it first (umount ${directory})`);
  }
  if (!options.nonEmpty) await checkEmpty(directory);
  return directory;
}

function checkDevice(): void {
  if (existsSync(DEVICE)) return;
  const remedy = `load the kernel module (modprobe fuse), or give the container the device (${CONTAINER_FLAGS})`;
  throw new MountError("no-device", `${DEVICE} is missing: ${remedy}`);
}

function checkPrivileges(allowOther: boolean): void {
  try {
    accessSync(DEVICE, constants.R_OK | constants.W_OK);
  } catch (cause) {
    throw new MountError("permission", `no permission for ${DEVICE}: run as root, or make it accessible (chmod 666 ${DEVICE})`, { cause });
  }
  if (process.geteuid?.() === 0) {
    if (mayMount()) return;
    const remedy = `give the container CAP_SYS_ADMIN (${CONTAINER_FLAGS})`;
    throw new MountError("permission", `this root user may not mount: ${remedy}`);
  }
  if (Bun.which("fusermount3") === null) {
    throw new MountError(
      "no-fusermount",
      "fusermount3 is missing, which users other than root need: install the package fuse3, or run as root",
    );
  }
  if (allowOther && !userAllowOther()) {
    throw new MountError("permission", "allow_other is for root only here: add the line user_allow_other to /etc/fuse.conf");
  }
}

/** CAP_SYS_ADMIN is bit 21 of the effective capabilities (capabilities(7)). Without /proc, the mount attempt decides. */
function mayMount(): boolean {
  const effective = procStatus("self")?.("CapEff")[0];
  return effective === undefined || (BigInt(`0x${effective}`) & (1n << 21n)) !== 0n;
}

function userAllowOther(): boolean {
  return orDefault(false, () => /^\s*user_allow_other\s*$/m.test(readFileSync("/etc/fuse.conf", "utf8")));
}

/** Detaches mounts whose server was killed: every call on them fails with ENOTCONN. */
async function clearStaleMount(path: string): Promise<void> {
  while ((await statError(path)) === "ENOTCONN") {
    // The directory itself can't be resolved any more, but its parent can.
    const place = join(await realpath(dirname(path)), basename(path));
    try {
      await detach(place);
    } catch (cause) {
      // A concurrent scrub may have detached it first.
      if ((await statError(path)) !== "ENOTCONN") return;
      throw new MountError("already-mounted", `${place}: a stale mount is in the way: unmount it (umount -l ${place})`, { cause });
    }
  }
}

/**
 * Detaches a kiseki mount whose server has died, because the kernel holds its backing files while it is mounted. Leaves other mounts, and
 * those that it may not unmount. Never rejects.
 * @param isLive whether the mount at `place` (without symbolic links) has a server. A live mount is not probed, because the probe would
 * make a concurrent unmount fail with EBUSY
 */
export async function clearDeadMount(mountpoint: string, isLive: (place: string) => boolean): Promise<void> {
  try {
    const place = join(await realpath(dirname(mountpoint)), basename(mountpoint));
    const isOurs = (): boolean => mountAt(place)?.type === `fuse.${SUBTYPE}`;
    // A server registers before it mounts, so checks in this order cannot miss it.
    while (isOurs() && !isLive(place) && (await statError(place)) === "ENOTCONN") await detach(place);
  } catch {
    // The mount is inaccessible, or we may not unmount it.
  }
}

/** The error of statfs(2), which always reaches the server, or ETIMEDOUT. stat(2) may be served from the attribute cache. */
export async function statError(path: string): Promise<string | null> {
  const failure = statfs(path).then(
    () => null,
    (error: NodeJS.ErrnoException) => error.code ?? null,
  );
  return await withTimeout(failure, STAT_TIMEOUT_MS, () => "ETIMEDOUT");
}

async function existingDirectory(path: string): Promise<string> {
  // A live kiseki mount may be slow to reply, so it is refused without being accessed.
  if (mountAt(path)?.type === `fuse.${SUBTYPE}`) return path;
  try {
    const directory = await realpath(path);
    if (mountAt(directory)?.type === `fuse.${SUBTYPE}`) return directory;
    const isDirectory = (await stat(directory)).isDirectory();
    // fusermount3 requires write permission.
    if (isDirectory && process.geteuid?.() !== 0) accessSync(directory, constants.W_OK);
    if (!isDirectory) throw new MountError("not-a-directory", `${path}: not a directory: give an empty directory to mount on`);
    return directory;
  } catch (cause) {
    if (cause instanceof MountError) throw cause;
    const code = (cause as NodeJS.ErrnoException).code;
    if (code === "ENOENT") throw new MountError("not-found", `${path}: no such directory: create it (mkdir -p ${path})`, { cause });
    if (code === "ENOTDIR")
      throw new MountError("not-a-directory", `${path}: not a directory: give an empty directory to mount on`, { cause });
    if (code === "EACCES")
      throw new MountError("permission", `${path}: no permission: choose a directory of your own, or run as root`, { cause });
    throw new MountError("failed", `${path}: cannot be used as a mount point (${code ?? String(cause)})`, { cause });
  }
}

async function checkEmpty(directory: string): Promise<void> {
  const [name] = await readdir(directory).catch(() => []);
  if (name === undefined) return;
  throw new MountError(
    "not-empty",
    `${directory}: the directory is not empty (it has ${JSON.stringify(name)}): empty it, or hide its contents with -o nonempty`,
  );
}

/** Detaches a mount without contacting its server. Throws an Error on failure. Never call it for a live mount of this process. */
async function detach(place: string): Promise<void> {
  if (process.geteuid?.() === 0) {
    umount2(place, MNT_DETACH);
    return;
  }
  if (!(await detachAsUser(place))) throw new Error("fusermount3 -u -z failed");
}

/** `fusermount3 -u -z`, for users who may not call umount2(2). Resolves to false on failure. */
export async function detachAsUser(place: string): Promise<boolean> {
  const child = Bun.spawn(["fusermount3", "-u", "-q", "-z", "--", place], { stdio: ["ignore", "ignore", "ignore"] });
  return (await child.exited) === 0;
}
