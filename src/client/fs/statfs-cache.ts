/**
 * statfs(2) for a mount. Caches the node's response briefly, and falls back to the last one while the node is unreachable. A volume
 * requests its first figures when it is attached. Without any, the call fails: applications would take zeros for a full disk.
 */
import { withTimeout } from "#common/async/timeout.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import { FsError } from "./posix/errno.ts";
import type { StatFs } from "./posix/vfs.ts";
import type { Volume } from "./volume.ts";
import type { VolumeTable } from "./volume-table.ts";

/** f_bsize, the unit of stat and df. */
const STATFS_BLOCK_BYTES = 4096;
/** statfs results are cached, because df and file managers call it in bursts. */
const STATFS_TTL_MS = 1_000;
const NAME_MAX_BYTES = 255;
/** umount(8) starts with statfs and must not hang on an unreachable node. After this timeout the last result is returned. */
const STATFS_TIMEOUT_MS = 2_000;
/** The timeout while disconnected: find(1) also calls statfs, and needs only the filesystem type. */
const STATFS_DISCONNECTED_MS = 20;
/** The result for a mount without any namespace. */
const STATFS_EMPTY: StatFs = {
  blockSize: STATFS_BLOCK_BYTES,
  totalBlocks: 0,
  freeBlocks: 0,
  totalFiles: 0,
  freeFiles: 0,
  nameMax: NAME_MAX_BYTES,
};

export class StatfsCache {
  readonly #volumes: VolumeTable;
  /** Each namespace may have its own quota. */
  readonly #last = new WeakMap<Volume, { result: StatFs; atMs: number; refusals: number }>();

  constructor(volumes: VolumeTable) {
    this.#volumes = volumes;
  }

  async get(ino: number): Promise<StatFs> {
    const volume = this.#volumes.isSynthetic(ino) ? this.#volumes.mounted[0] : this.#volumes.of(ino);
    if (volume === undefined) return STATFS_EMPTY;
    const known = this.#last.get(volume);
    // After ENOSPC a cached result would show free space that no longer exists.
    const isRecent = known !== undefined && performance.now() - known.atMs < STATFS_TTL_MS && known.refusals === volume.space.refusals;
    if (isRecent) return known.result;
    const fetching = this.#fetch(volume);
    const { namespace } = volume;
    do {
      const fetched = await withTimeout(fetching, namespace.isConnected ? STATFS_TIMEOUT_MS : STATFS_DISCONNECTED_MS);
      if (fetched !== undefined) return fetched;
      if (namespace.shard.lastStatfs !== null) return toStatFs(namespace.shard.lastStatfs, volume);
    } while (namespace.isConnected);
    throw new FsError("EIO", "statfs: no storage node has reported the free space yet");
  }

  async #fetch(volume: Volume): Promise<StatFs> {
    const { refusals } = volume.space;
    const result = toStatFs(await volume.namespace.shard.statfs(), volume);
    this.#last.set(volume, { result, atMs: performance.now(), refusals });
    return result;
  }
}

function toStatFs({ totalBytes, freeBytes, inodes, freeInodes }: ResponseOf<"statfs">, { space }: Volume): StatFs {
  // The node counts the mount's space credit as free, but fallocate has reserved part of it.
  const freeBlocks = Math.floor(Math.max(0, freeBytes - space.reservedBytes) / STATFS_BLOCK_BYTES);
  // Inodes have no space of their own: report one for each free 4 KiB block, up to the inode quota.
  const freeFiles = Math.min(freeBlocks, freeInodes ?? freeBlocks);
  return {
    blockSize: STATFS_BLOCK_BYTES,
    totalBlocks: Math.floor(totalBytes / STATFS_BLOCK_BYTES),
    freeBlocks,
    totalFiles: inodes + freeFiles,
    freeFiles,
    nameMax: NAME_MAX_BYTES,
  };
}
