/**
 * Power loss of a node. Its data directory is on a disk image, which is copied while everything runs. The copy has the writes that reached
 * the disk, and lacks those that were only in the page cache. In a cluster, all nodes, etcd and the chunks are on that disk.
 */

import { afterAll, expect, test } from "bun:test";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { mountImage } from "../support/node/disk.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

/** Large enough for write-behind, which a node on a small disk does not allow. */
const IMAGE = "2G";
const ROUNDS = 2;
/** Longer than the test, so only fsync(2) writes to the image. */
const MOUNT_OPTIONS = "commit=300";
/** `where` is the prefix of the file names. Descriptors stay open, so that close() cannot save the data. */
const WRITE = (where: string) => py`
  os.chdir(sys.argv[1])
  fd = os.open("${where} large", os.O_WRONLY | os.O_CREAT, 0o640); os.write(fd, pattern(9_000_000)); os.fchmod(fd, 0o600); os.setxattr(fd, "user.x", b"1")
  os.utime(fd, ns=(1, 2)); os.fsync(fd)
  small = os.open("${where} small", os.O_RDWR | os.O_CREAT, 0o644); os.write(small, b"small"); os.fdatasync(small); os.write(small, b", appended"); os.fdatasync(small)
  os.mkdir("${where} directory"); put("${where} directory/a", "a"); os.link("${where} directory/a", "${where} directory/b"); os.unlink("${where} directory/a")
  directory = os.open("${where} directory", os.O_RDONLY); os.fsync(directory)
  put("${where} replaced", "old"); new = os.open("${where} new", os.O_WRONLY | os.O_CREAT, 0o644); os.write(new, b"new" * 50_000); os.fsync(new)
  os.rename("${where} new", "${where} replaced")
`;

const LOOK = (where: string) => py`
  os.chdir(sys.argv[1]); s = os.stat("${where} large")
  print((st("${where} large"), s.st_mtime_ns, os.getxattr("${where} large", "user.x"), get("${where} large") == pattern(9_000_000)))
  print(get("${where} small")); print(listing("${where} directory"), get("${where} directory/b"))
  print(get("${where} replaced") in (b"old", b"new" * 50_000))
`;

const KEPT = ["('file, 0600, nlink 1, 0:0, size 9000000', 2, b'1', True)", "b'small, appended'", "['b'] b'a'", "True"];

async function python(mount: TestMount, snippet: string): Promise<string[]> {
  const env = { PYTHONPATH: join(import.meta.dir, "../support/posix"), PYTHONDONTWRITEBYTECODE: "1" };
  return (await runOk("python3", ["-c", `from posix_lab import *\n${snippet}`, mount.path], { env })).split("\n").slice(0, -1);
}

test("[WRITE-4, ATOMIC-5] fsynced data, attributes, new files and directories survive a power failure of the node", async () => {
  const directory = tempDirectory("power-");
  const disk = join(directory, "disk");
  const image = (round: number) => join(directory, `image-${round}`);
  mkdirSync(disk);
  const unmount = () => void (isMounted(disk) && Bun.spawnSync(["umount", "-l", disk]));
  onCleanUp({ end: unmount, endNow: unmount });
  await runOk("truncate", ["-s", IMAGE, image(0)]);
  await runOk("mkfs.ext4", ["-q", image(0)]);
  await mountImage(image(0), disk, MOUNT_OPTIONS);
  const node = await TestNode.start({ dataDir: join(disk, "data"), clusterDisk: disk });
  // A new tenant's certificate is created on the node's disk. Sync it now, because this test is about files.
  await node.credentials("t");
  await node.credentials("dirsync");
  await runOk("sync", ["-f", disk]);

  for (let round = 1; round <= ROUNDS; round++) {
    const mount = await TestMount.mount(node);
    await python(mount, WRITE(String(round)));
    // Another tenant, which has its own journal.
    const dirsync = await TestMount.mount(node, { tenant: "dirsync", args: ["-o", "dirsync"] });
    await runOk("sh", ["-c", `mkdir -p made/inner && mv made ${round}`], { cwd: dirsync.path });
    node.freeze();
    await until(() => node.isFrozen(), "nobody to write to the image");
    await runOk("bash", ["-c", `echo not synced > ${disk}/control-${round}`]);
    await runOk("cp", ["--sparse=always", image(round - 1), image(round)]);
    await mount.kill();
    await dirsync.kill();
    await node.kill();
    await runOk("umount", [disk]);
    await mountImage(image(round), disk, MOUNT_OPTIONS);
    // Otherwise the copy would hold more than a disk does after a power loss.
    expect((await run("cat", [join(disk, `control-${round}`)])).stdout).toBe("");
    await node.restart();
    const again = await TestMount.mount(node);
    for (let written = 1; written <= round; written++) expect(await python(again, LOOK(String(written)))).toEqual(KEPT);
    await again.unmount();
    const names = await TestMount.mount(node, { tenant: "dirsync" });
    expect(await runOk("ls", [String(round)], { cwd: names.path })).toBe("inner\n");
    await names.unmount();
  }
  const { status, stdout } = await node.stopAndVerify();
  expect({ status, stdout }).toEqual({ status: 0, stdout: expect.stringContaining(" 0 damages") });
  await runOk("umount", [disk]);
});
