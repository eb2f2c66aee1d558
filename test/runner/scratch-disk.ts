/**
 * An ext4 of its own for a test file's temporary directory. Nodes and caches call fsync thousands of times, and create and delete hundreds
 * of directories. On the machine's disk, each of those waits for the device and for the other test files. This filesystem lies in the page
 * cache of a sparse file and ignores flushes. The tests of a power failure bring their own disks.
 */
import { $ } from "bun";

/** More than the default limit of a mount's disk cache, so that the limit is the same on every machine. */
const SIZE = "64G";
/** With these, mkfs writes little more than one superblock. */
const FEATURES = "^has_journal,^resize_inode,sparse_super2";
const LAYOUT = "lazy_itable_init=1,nodiscard,num_backup_sb=0,packed_meta_blocks=1";

/** This UUID decides the order in which ext4 lists a directory. mkfs would choose a random one, and a run could not be repeated. */
function hashSeed(seed: number): string {
  const digits = seed.toString(16).padStart(16, "0");
  return `00000000-0000-4000-${digits.slice(0, 4)}-${digits.slice(4)}`;
}

/** Covers an empty directory. Returns false if that is impossible, as without loop devices. */
export async function mountScratchDisk(directory: string, seed: number): Promise<boolean> {
  // The mount hides its own image, which is later deleted with the directory.
  const image = `${directory}/image`;
  const created = await $`/sbin/mkfs.ext4 -q -O ${FEATURES} -E ${LAYOUT},hash_seed=${hashSeed(seed)} ${image} ${SIZE}`.quiet().nothrow();
  if (created.exitCode !== 0) return false;
  return (
    (await $`mount -t ext4 -o loop,nobarrier,noinit_itable,no_prefetch_block_bitmaps ${image} ${directory}`.quiet().nothrow()).exitCode ===
    0
  );
}

export async function unmountScratchDisk(directory: string): Promise<void> {
  await $`umount --lazy ${directory}`.quiet();
}
