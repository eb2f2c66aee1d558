// @needs root, mkfs.ext4, cc
/** Small private disks for a node: ext4 in a file on a loop device, and a disk that fails on demand. */

import { existsSync, mkdirSync, renameSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { DEADLINE_MS, until } from "../deadline.ts";
import { isMounted } from "../mount/test-mount.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";
import { cleanEnvironment, run, runOk } from "../run.ts";
import { declareFault } from "../warnings/warnings.ts";

/** The block device number of loop devices (Linux, Documentation/admin-guide/devices.txt). */
const LOOP_MAJOR = "7";
/** FUSE passes a request of up to this size in one piece. */
const REQUEST_MAX_KIB = 64;
const START_POLL_MS = 10;

/** Mounts the filesystem in a file. @throws Error when there are no loop devices. */
export async function mountImage(image: string, path: string, options = "defaults"): Promise<void> {
  // A container may lack the device file of a device that the kernel has.
  const device = (await runOk("losetup", ["--find"])).trim();
  if (!existsSync(device)) await runOk("mknod", [device, "b", LOOP_MAJOR, device.replace("/dev/loop", "")]);
  await runOk("mount", ["-o", `loop,${options}`, image, path]);
}

/** A new directory for a mount, which is unmounted at the end. */
function mountDirectory(parent: string, name: string): string {
  const path = join(parent, name);
  mkdirSync(path);
  const unmount = () => void (isMounted(path) && Bun.spawnSync(["umount", "-l", path]));
  onCleanUp({ end: unmount, endNow: unmount });
  return path;
}

async function createImage(path: string, size: string): Promise<void> {
  await runOk("truncate", ["-s", size, path]);
  // Page-sized blocks, as on any larger disk.
  await runOk("mkfs.ext4", ["-q", "-b", "4096", path]);
}

/** Creates a small disk; `size` as in 64M. Returns its mountpoint. Without loop devices it uses a tmpfs, and prints a line that says so. */
export async function smallDisk(size: string): Promise<string> {
  const directory = tempDirectory("disk-");
  const path = mountDirectory(directory, "disk");
  const image = join(directory, "image");
  await createImage(image, size);
  try {
    await mountImage(image, path);
  } catch (error) {
    console.log(`A tmpfs stands in for a disk, as a file can't be mounted here: ${error instanceof Error ? error.message : error}`);
    await runOk("mount", ["-t", "tmpfs", "-o", `size=${size}`, "none", path]);
  }
  return path;
}

/** A byte range of a disk. `end` is exclusive. */
export interface DiskRange {
  readonly first: number;
  readonly end: number;
}

const WHOLE: readonly DiskRange[] = [{ first: 0, end: Number.MAX_SAFE_INTEGER }];

/**
 * A disk whose requests fail with EIO on demand. failing-disk.c serves its blocks. Only fsync(2) and the test write the page cache back to
 * the disk.
 */
export class FailingDisk {
  /** Where it is mounted. */
  readonly path: string;
  readonly #device: string;
  readonly #faults: string;
  readonly #server: Bun.Subprocess;

  private constructor(path: string, device: string, faults: string, server: Bun.Subprocess) {
    this.#server = server;
    this.path = path;
    this.#device = device;
    this.#faults = faults;
  }

  /** `size` as in 64M. */
  static async create(size: string): Promise<FailingDisk> {
    const directory = tempDirectory("failing-");
    const server = join(directory, "failing-disk");
    const source = join(import.meta.dir, "failing-disk.c");
    await runOk("cc", ["-O1", "-D_FILE_OFFSET_BITS=64", "-I/usr/include/fuse3", "-o", server, source, "-lfuse3"]);
    const image = join(directory, "image");
    await createImage(image, size);
    const served = mountDirectory(directory, "served");
    const faults = join(directory, "faults");
    const child = Bun.spawn([server, served, image, faults], { env: cleanEnvironment(), stdio: ["ignore", "inherit", "inherit"] });
    const end = () => child.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
    const device = join(served, "disk");
    const deadline = performance.now() + DEADLINE_MS;
    while (!isMounted(served)) {
      if (child.exitCode !== null) throw new Error("the failing disk did not start");
      if (performance.now() > deadline) throw new Error("the failing disk did not start in time");
      await Bun.sleep(START_POLL_MS);
    }
    const disk = new FailingDisk(mountDirectory(directory, "disk"), device, faults, child);
    await disk.#mount();
    return disk;
  }

  /** From now on, until heal(). */
  fail(what: "reads" | "writes", ranges: readonly DiskRange[] = WHOLE): void {
    declareFault();
    this.#tell(ranges.map(({ first, end }) => `${what.charAt(0)} ${first} ${end}\n`).join(""));
  }

  /** No request gets a response until heal(). */
  hang(): void {
    declareFault();
    this.#server.kill("SIGSTOP");
  }

  heal(): void {
    this.#server.kill("SIGCONT");
    this.#tell("");
  }

  #tell(faults: string): void {
    writeFileSync(`${this.#faults}.new`, faults);
    renameSync(`${this.#faults}.new`, this.#faults);
  }

  /** The disk ranges of a file's data. */
  async rangesOf(file: string): Promise<DiskRange[]> {
    const text = await runOk("filefrag", ["-s", "-v", file]);
    const blockBytes = Number(/blocks? of (\d+) bytes/.exec(text)?.[1]);
    return [...text.matchAll(/^ *\d+: *\d+\.\. *\d+: *(\d+)\.\. *(\d+):/gm)].map(([, first, last]) => ({
      first: Number(first) * blockBytes,
      end: (Number(last) + 1) * blockBytes,
    }));
  }

  /** The unallocated ranges, which growing and new files will use. */
  async freeRanges(): Promise<DiskRange[]> {
    const loop = await this.#loop();
    // A signal skips `finally`, and nothing can kill a process that writes to a frozen disk.
    const thaw = () => void (isMounted(this.path) && Bun.spawnSync(["fsfreeze", "--unfreeze", this.path]));
    onCleanUp({ end: thaw, endNow: thaw });
    // dumpe2fs reads a bitmap and its checksum at different moments, and fails if a block is allocated in between.
    await runOk("fsfreeze", ["--freeze", this.path]);
    const text = await runOk("dumpe2fs", [loop]).finally(() => runOk("fsfreeze", ["--unfreeze", this.path]));
    const blockBytes = Number(/^Block size: +(\d+)$/m.exec(text)?.[1]);
    // The line with the total has the same label, but is not indented.
    const groups = [...text.matchAll(/^ +Free blocks: (.+)$/gm)].flatMap(([, list = ""]) => list.split(", "));
    return groups.map((blocks) => {
      const [first = "", last = first] = blocks.split("-");
      return { first: Number(first) * blockBytes, end: (Number(last) + 1) * blockBytes };
    });
  }

  async #loop(): Promise<string> {
    return (await runOk("findmnt", ["-n", "-o", "SOURCE", this.path])).trim();
  }

  /**
   * Simulates a power loss, then a restart with a healthy disk. Writes that had not reached the disk are lost. `kill` is called once no
   * write can reach the disk, and must kill all its users.
   */
  async losePower(kill: () => Promise<void>): Promise<void> {
    this.fail("writes");
    await kill();
    await this.repair();
  }

  /** Unmounts, heals the disk, checks the filesystem and mounts it again. The disk must not be in use. */
  async repair(): Promise<void> {
    await runOk("umount", [this.path]);
    // A copy in another mount namespace keeps the failed filesystem alive, and the next mount would get it back.
    await until(async () => (await runOk("losetup", ["--associated", this.#device])) === "", "the disk's last mount to end");
    this.heal();
    const { status, stdout } = await run("e2fsck", ["-f", "-p", this.#device]);
    // e2fsck(8): 1 is "errors corrected".
    if (status > 1) throw new Error(`e2fsck: exit status ${status}\n${stdout}`);
    await this.#mount();
  }

  async #mount(): Promise<void> {
    await mountImage(this.#device, this.path, "commit=300");
    // A larger request reaches the server in parts, and the loop device reports success even if only the first parts succeeded.
    writeFileSync(`/sys/block/${basename(await this.#loop())}/queue/max_sectors_kb`, String(REQUEST_MAX_KIB));
  }
}
