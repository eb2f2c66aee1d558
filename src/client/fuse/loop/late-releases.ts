/**
 * Waits for the RELEASE requests of files that applications have closed. Only RELEASE ends an flock or an open file description lock, and
 * close(2) does not wait for it (fuse_file_put). After close(2), the request can be in three places:
 *
 *   in the device's queue     the usual case
 *   not sent yet              read-ahead holds a reference to the handle until its reply
 *   in the background queue   reads and writes occupy all of the kernel's `max_background` slots
 */
import { setImmediate } from "node:timers/promises";
import type { HandleId } from "#client/fs/posix/vfs.ts";
import { pollUntil } from "#common/async/poll.ts";
import { LEASE_MS } from "#common/protocol/limits.ts";
import { isReadable } from "#ffi/libc/libc.ts";
import type { RequestCaller } from "../wire/requests.ts";
import type { BackgroundLimit } from "./background-limit.ts";
import type { WorkerReplies } from "./worker-replies.ts";

/** The queue of a busy mount may never be empty. The request loop takes thousands of requests from it in this many turns. */
const TURNS_MAX = 256;
/** Polling adds nothing to the path of a read. A store that does not respond must not block a non-blocking lock for ever. */
const POLLING = { everyMs: 1, timeoutMs: LEASE_MS };

/** The requests of a running session. */
export interface SessionRequests {
  readonly fd: number;
  /** The callers of the requests in flight, by request id. Only those of reads and writes name a handle. */
  readonly callers: ReadonlyMap<number, RequestCaller>;
  readonly workerReplies: WorkerReplies | null;
}

export class LateReleases {
  readonly #background: BackgroundLimit;
  #session: SessionRequests | null = null;

  constructor(background: BackgroundLimit) {
    this.#background = background;
  }

  attach(session: SessionRequests): void {
    this.#session = session;
  }

  /** Resolves when the filesystem has got the RELEASE of each of these handles that was closed before this call. */
  async drain(handles: ReadonlySet<HandleId>): Promise<void> {
    if (this.#session === null) return;
    const { fd, callers, workerReplies } = this.#session;
    await drainQueue(fd);
    const transfers = [...callers.values()].filter(({ handle }) => handle !== 0);
    const isFull = transfers.length + (workerReplies?.pendingCount ?? 0) >= this.#background.slots;
    const awaited = isFull ? transfers : transfers.filter(({ handle, isCached }) => isCached && handles.has(handle));
    await pollUntil(() => !awaited.some(({ request }) => callers.has(request)), POLLING);
    const repliedAtMs = performance.now();
    await pollUntil(() => workerReplies?.hasPendingBefore(repliedAtMs) !== true, POLLING);
    await drainQueue(fd);
  }
}

/** Lets the request loop handle the requests that the device has queued. */
async function drainQueue(fd: number): Promise<void> {
  for (let turns = 0; turns < TURNS_MAX && isReadable(fd); turns++) await setImmediate();
}
