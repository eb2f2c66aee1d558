/**
 * How sync(2) reaches a mount. With FUSE_HAS_SYNCFS the kernel sends SYNCFS to the mount itself. Otherwise the supervisor of a mount by root
 * keeps a detached filesystem that gets this request, and asks this process for the flush (client/supervisor/sync).
 */
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import type { SyncReach } from "#client/control/mount-report.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Mounted } from "#client/fuse/run.ts";
import { SYNC_SIGNAL, SyncWords } from "#client/supervisor/sync/sync-words.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { Logger } from "#common/log.ts";
import { KERNEL_FEATURES, Kernel } from "#common/process/system/kernel-features.ts";
import { isInUserNamespace } from "#common/process/system/user-namespace.ts";
import { errorText } from "#ffi/libc/inodes.ts";
import { flushForSync } from "./sync-flush.ts";

/** Well within the silence after which the supervisor releases the callers. */
const HEARTBEAT_MS = 500;
/** A supervisor starts in a fraction of a second, unless the machine is overloaded. */
const SUPERVISOR_START = { everyMs: 20, timeoutMs: 10_000 };

export class HostSync {
  readonly #opened: OpenedFilesystem;
  readonly #isReadOnly: boolean;
  readonly #log: Logger;
  #mounted: Pick<Mounted, "hasSyncfs" | "writeBack"> = { hasSyncfs: false, writeBack: () => Promise.resolve() };
  /** null unless the supervisor is to keep a detached filesystem. */
  #words: SyncWords | null = null;
  #isFlushing = false;

  constructor(opened: OpenedFilesystem, isReadOnly: boolean, log: Logger) {
    this.#opened = opened;
    this.#isReadOnly = isReadOnly;
    this.#log = log;
  }

  /** Call it before the supervisor starts. `memory` is the descriptor of the supervised memory, or null if the mount is not supervised. */
  start(mounted: Mounted, memory: number | null): void {
    this.#mounted = mounted;
    if (memory === null || mounted.hasSyncfs || this.#obstacle !== null) return;
    const words = new SyncWords(memory);
    this.#words = words;
    words.set("isWanted", 1);
    process.on(SYNC_SIGNAL, () => void this.#flushAsAsked(words));
    // Callers may have waited since a crash.
    void this.#flushAsAsked(words);
  }

  /** Makes the callers of sync(2) wait until this new supervisor can take them. Never rejects. */
  async bridgeTo(supervisorPid: number): Promise<void> {
    const words = this.#words;
    if (words === null || words.get("server") === supervisorPid) return;
    using bridge = words.createFilesystem();
    if (bridge !== null) await pollUntil(() => words.get("server") === supervisorPid, SUPERVISOR_START);
  }

  get reach(): SyncReach {
    if (this.#mounted.hasSyncfs) return { sync: true, syncfs: true, obstacle: null };
    const errno = this.#words?.get("errno");
    const failure = errno === undefined ? "the mount has no supervisor" : `no loop device can be used (${errorText(errno)})`;
    const obstacle = errno === 0 ? null : (this.#obstacle ?? failure);
    return { sync: obstacle === null, syncfs: false, obstacle };
  }

  /** Why the mount keeps no detached filesystem, or null. */
  get #obstacle(): string | null {
    if (this.#isReadOnly) return "it is read-only";
    if (process.geteuid?.() !== 0 || isInUserNamespace()) return "it was not mounted by the host's root";
    return new Kernel().has("blockSyncfs") ? null : `Linux is older than ${KERNEL_FEATURES.blockSyncfs.since}`;
  }

  /** Serves the mount's own SYNCFS. Any sync(2) of the host sends one, so it must not use up the report of a loss. @throws FsError */
  async syncfs(): Promise<void> {
    await this.#flush();
    if (this.#opened.filesystem.losses.counts.isUnreported) throw new FsError("EIO");
  }

  async #flush(): Promise<void> {
    try {
      await flushForSync(this.#opened, this.#mounted.writeBack);
    } catch (error) {
      this.#log.warn({ err: error }, "sync returns although this mount has changes that are not stored");
      throw error;
    }
  }

  async #flushAsAsked(words: SyncWords): Promise<void> {
    if (this.#isFlushing) return;
    this.#isFlushing = true;
    const beat = (): void => words.set("heartbeats", words.get("heartbeats") + 1);
    const timer = setInterval(beat, HEARTBEAT_MS);
    for (let asked = words.get("asked"); asked !== words.get("ended"); asked = words.get("asked")) {
      beat();
      // sync(2) has no result.
      await this.#flush().catch(() => undefined);
      words.set("ended", asked);
    }
    clearInterval(timer);
    this.#isFlushing = false;
  }
}
