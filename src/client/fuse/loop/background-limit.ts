/**
 * Lowers the kernel's limit of background requests, which alone bounds the memory of O_DIRECT and asynchronous writes in flight.
 *
 * Read-ahead and writeback need a background slot too, and keep their pages locked while they wait for one. An invalidation waits for those
 * pages, and the requests in the slots may wait for that invalidation. So the limit is lifted when an invalidation stalls with all slots in
 * use. Only fusectl can change the limit after INIT, and a mount without access to it keeps the full limit.
 */
import { writeFileSync } from "node:fs";
import type { Logger } from "#common/log.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { mountDetached } from "#ffi/libc/detached-mount.ts";
import { close } from "#ffi/libc/libc.ts";
import type { PageSpan } from "../invalidate/locked-pages.ts";
import { MAX_BACKGROUND } from "../wire/init.ts";
import { MAX_IO_BYTES } from "../wire/requests.ts";

/** An invalidation has stalled if two checks find it running. A wrong verdict costs only memory. */
const CHECK_MS = 100;

/** The state of a running session. */
export interface SessionLoad {
  readonly inFlight: number;
  /** The pages that are being invalidated at this moment. */
  readonly invalidatedSpan: PageSpan | null;
}

export class BackgroundLimit {
  /** The limit that the kernel has now. */
  slots = MAX_BACKGROUND;
  readonly #usualSlots: number;
  readonly #log: Logger;
  /** `connection` is the mount's directory in fusectl. null: the limit is not lowered. */
  #mount: { readonly mountpoint: string; readonly connection: string } | null = null;
  #timer: Timer | null = null;

  /** `bytes`: the size of the requests that may be in flight. */
  constructor(bytes: number, log: Logger) {
    this.#usualSlots = Math.min(MAX_BACKGROUND, Math.floor(bytes / MAX_IO_BYTES));
    this.#log = log;
  }

  /** Call it after INIT. It always sets the limit, because the mount's previous process may have had another. */
  start(mountpoint: string): void {
    const mount = mountAt(mountpoint);
    // Another filesystem may cover a mount that this process has adopted.
    if (mount?.type !== "fuse.kiseki") return;
    const [, connection = ""] = mount.device.split(":");
    this.#mount = { mountpoint, connection };
    this.#set(this.#usualSlots);
    if (this.slots === MAX_BACKGROUND) this.#mount = null;
  }

  /** Call it when a request begins to wait. It checks the session for as long as the usual slots may all be in use. */
  watch(session: SessionLoad): void {
    const mount = this.#mount;
    if (session.inFlight < this.#usualSlots || this.#timer !== null || mount === null) return;
    let lastSpan = session.invalidatedSpan;
    const check = (): void => {
      const span = session.invalidatedSpan;
      if (session.inFlight < this.#usualSlots) {
        if (this.slots !== this.#usualSlots) this.#set(this.#usualSlots);
        this.stopWatching();
      } else if (span !== null && span === lastSpan && this.slots !== MAX_BACKGROUND) this.#lift(mount.mountpoint);
      lastSpan = span;
    };
    this.#timer = setInterval(check, CHECK_MS).unref();
  }

  stopWatching(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    this.#timer = null;
  }

  #lift(mountpoint: string): void {
    this.#set(MAX_BACKGROUND);
    if (this.slots !== MAX_BACKGROUND) return;
    try {
      // The kernel starts a queued writeback only when another background request comes or ends (flush_bg_queue). Closing a directory
      // sends one. It takes another process, because this one must never wait for its own mount.
      Bun.spawn(["/bin/sh", "-c", ': < "$0"', mountpoint], { cwd: "/", env: {}, stdio: ["ignore", "ignore", "ignore"] }).unref();
    } catch (error) {
      this.#log.debug({ err: error }, "cannot make the kernel start its queued requests");
    }
  }

  #set(slots: number): void {
    try {
      writeToFusectl(`${this.#mount?.connection}/max_background`, String(slots));
      this.slots = slots;
    } catch (error) {
      this.#log.debug({ err: error }, "cannot change the kernel's limit of background requests");
    }
  }
}

/** Containers seldom have fusectl mounted, or only read-only. Root can then use a private mount of it. */
function writeToFusectl(file: string, value: string): void {
  try {
    writeFileSync(`/sys/fs/fuse/connections/${file}`, value, { flag: "r+" });
  } catch {
    const root = mountDetached("fusectl");
    try {
      writeFileSync(`/proc/self/fd/${root}/${file}`, value, { flag: "r+" });
    } finally {
      close(root);
    }
  }
}
