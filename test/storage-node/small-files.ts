/** Small files, whose content lives in the node's databases, and disks for them to fill. */

import { mkdirSync, readdirSync, rmSync, statfsSync } from "node:fs";
import { join } from "node:path";
import { Fixture } from "../fixtures/fixture.ts";
import type { TestNode } from "../support/harness.ts";
import { onCleanUp, tempDirectory } from "../support/resources.ts";
import { run, runOk } from "../support/run.ts";

const WRITERS = 3;
/** Each file repeats its name. Prints the error that stopped a process, and the call that got it. */
const WRITE = `
import errno, os, sys
root, writer, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
call = "write"
try:
    os.makedirs(root, exist_ok=True)
    for i in range(count):
        name, call = f"{writer}-{i:06}", "write"
        with open(f"{root}/{name}", "wb", 0) as file:
            file.write(name.encode() * 3750)
            call = "close"
            if i % 50 == 49 or i == count - 1: os.fsync(file.fileno())
except OSError as error: print(call, errno.errorcode[error.errno], end="")
`;
const COUNT_INTACT = `
import pathlib, sys
print(sum(path.read_bytes() == path.name.encode() * 3750 for path in pathlib.Path(sys.argv[1]).iterdir()))
`;

/** Three processes write `count` files of 30,000 bytes in all. Returns their distinct errors. */
export async function writeSmallFiles(directory: string, count = 300_000): Promise<string[]> {
  const write = (_: unknown, writer: number) => runOk("python3", ["-c", WRITE, directory, String(writer), String(count / WRITERS)]);
  return [...new Set(await Promise.all(Array.from({ length: WRITERS }, write)))].filter((error) => error !== "");
}

export async function countIntact(directory: string): Promise<number> {
  return Number(await runOk("python3", ["-c", COUNT_INTACT, directory]));
}

export async function deleteTree(directory: string): Promise<void> {
  await runOk("rm", ["-r", directory]);
  await runOk("sync", [join(directory, "..")]);
}

/** Unlike ext4, a tmpfs keeps no blocks back for root, so it is full to the last byte. */
export async function memoryDisk(size: string): Promise<string> {
  const path = join(tempDirectory("disk-"), "disk");
  mkdirSync(path);
  await runOk("mount", ["-t", "tmpfs", "-o", `size=${size}`, "none", path]);
  const unmount = () => void Bun.spawnSync(["umount", "-l", path]);
  onCleanUp({ end: unmount, endNow: unmount });
  return path;
}

/** Another process takes all free space, in the file `filler`. */
export async function fillDisk(disk: string): Promise<void> {
  await run("sh", ["-c", "cat /dev/zero >> filler; sync filler"], { cwd: disk });
}

export function freeMib(path: string): number {
  const { bsize, bavail } = statfsSync(path);
  return (bsize * bavail) / 2 ** 20;
}

/** Starts a node on this disk with the data of 0.5.0, whose databases cannot shrink. */
export async function startWithOldDatabase(disk: string): Promise<TestNode> {
  const fixture = await Fixture.unpack("570f43d-pool");
  await runOk("cp", ["-a", fixture.path("data"), disk]);
  return await fixture.startNode({ dataDir: join(disk, "data") });
}

/** Fills the disk of a stopped node as under 0.5.0, which kept no reserve. */
export async function fillDiskAndReserve(disk: string, { dataDir }: TestNode): Promise<void> {
  for (const name of readdirSync(dataDir)) if (name.startsWith("reserve-")) rmSync(join(dataDir, name));
  await fillDisk(disk);
}
