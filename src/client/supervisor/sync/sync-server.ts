/**
 * Serves a mount's detached filesystem: each sync(2) of the host waits until the mount process has flushed. The supervisor does this, so
 * that a caller also waits for the restart after a crash, but not for a mount process that is frozen.
 */
import { orDefault } from "#common/or-default.ts";
import { startInputSignal } from "#ffi/libc/input-signal.ts";
import { LISTENER_AT } from "../descriptors.ts";
import { headerWord, isOver, isServed } from "../memory-header.ts";
import { DetachedFilesystem } from "./detached-filesystem.ts";
import { SYNC_SIGNAL, SyncWords } from "./sync-words.ts";

/** Callers are released when the mount process has had no heartbeat for this long. A restart after a crash may take longer. */
const SILENT_MS = 5_000;
const RESTART_MS = 10_000;
/** After this wait, callers move to a new filesystem, well before the kernel's timeout would abort the connection. */
const RELAY_MS = 7_000;
/** Polling interval while callers wait. A host's mounts are visited one after the other, so each adds about this to an idle sync(2). */
const POLL_MS = 2;

/** Callers of sync(2) that wait for the flush of this number. */
interface Waiters {
  readonly flush: number;
  readonly sinceMs: number;
  readonly release: () => void;
}

export class SyncServer implements Disposable {
  readonly #memory: number;
  readonly #words: SyncWords;
  #filesystem: DetachedFilesystem | null = null;
  /** The oldest come first. */
  #waiters: Waiters[] = [];
  #heartbeat = { count: 0, atMs: performance.now() };
  #timer: Timer | undefined;

  /** `memory` is the descriptor of the mount's shared memory. Returns null if the mount process has not asked for a server. */
  static ifWanted(memory: number): SyncServer | null {
    return new SyncWords(memory).get("isWanted") === 1 ? new SyncServer(memory) : null;
  }

  private constructor(memory: number) {
    this.#memory = memory;
    this.#words = new SyncWords(memory);
    // The listener is never removed: a signal may be on its way, and its default action kills.
    process.on("SIGIO", () => this.#takeRequests());
    this.#listen();
  }

  #listen(): void {
    this.#filesystem = this.#words.createFilesystem();
    this.#words.set("server", process.pid);
    if (this.#filesystem === null) return;
    startInputSignal(this.#filesystem.device);
    this.#takeRequests();
  }

  #takeRequests(): void {
    const filesystem = this.#filesystem;
    if (filesystem === null) return;
    const requests = filesystem.takeSyncs();
    if (requests === null) {
      // A request has timed out while this process was frozen.
      this[Symbol.dispose]();
      this.#listen();
    } else if (requests.length > 0) {
      const release = (): void => {
        for (const unique of requests) filesystem.reply(unique);
      };
      this.#waiters.push({ flush: this.#askForFlush(), sinceMs: performance.now(), release });
      this.#check();
    }
  }

  #askForFlush(): number {
    const last = this.#words.get("asked");
    // A process that is still silent since an earlier sync(2) gets no more time.
    if (this.#words.get("ended") === last) this.#heartbeat.atMs = performance.now();
    this.#words.set("asked", last + 1);
    try {
      if (isServed(this.#memory)) process.kill(headerWord(this.#memory, LISTENER_AT), SYNC_SIGNAL);
    } catch {
      // The process has just died. The next one reads the words when it starts.
    }
    return last + 1;
  }

  #check(): void {
    clearTimeout(this.#timer);
    // At the mount's end and in a live upgrade, the process has flushed before its memory is over.
    this.#releaseUpTo(isOver(this.#memory) || this.#isSilent() ? Number.POSITIVE_INFINITY : this.#words.get("ended"));
    const [oldest] = this.#waiters;
    if (oldest === undefined) return;
    if (performance.now() - oldest.sinceMs >= RELAY_MS) this.#relay();
    this.#timer = setTimeout(() => this.#check(), POLL_MS);
  }

  #isSilent(): boolean {
    const [count, nowMs] = [this.#words.get("heartbeats"), performance.now()];
    if (count !== this.#heartbeat.count) this.#heartbeat = { count, atMs: nowMs };
    const silentMs = nowMs - this.#heartbeat.atMs;
    return silentMs >= RESTART_MS || (silentMs >= SILENT_MS && isServed(this.#memory));
  }

  /** Moves all callers to a filesystem that serves no request. Without a second loop device, they stay until the kernel's timeout. */
  #relay(): void {
    const [next, sinceMs] = [orDefault(null, () => new DetachedFilesystem()), performance.now()];
    if (next === null) {
      this.#waiters = this.#waiters.map((waiters) => ({ ...waiters, sinceMs }));
      return;
    }
    this.#releaseUpTo(Number.POSITIVE_INFINITY);
    this.#waiters.push({ flush: this.#words.get("asked"), sinceMs, release: () => next[Symbol.dispose]() });
  }

  #releaseUpTo(ended: number): void {
    for (const { flush, release } of this.#waiters) if (flush <= ended) release();
    this.#waiters = this.#waiters.filter(({ flush }) => flush > ended);
  }

  /** Releases all callers, and ends the filesystem. */
  [Symbol.dispose](): void {
    this.#releaseUpTo(Number.POSITIVE_INFINITY);
    this.#filesystem?.[Symbol.dispose]();
    this.#filesystem = null;
  }
}
