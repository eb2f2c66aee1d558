/**
 * Replies to the requests of the probe's calls (probe.ts). They bypass the dispatcher, so no rule for an application's request can delay
 * them: no outage, no permission check and no handover.
 */
import { Errno } from "#client/fs/posix/errno.ts";
import type { Attr } from "#client/fs/posix/vfs.ts";
import { syntheticAttr } from "#client/fs/synthetic-directory.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { FUSE_GETATTR, FUSE_LOOKUP, FUSE_REMOVEXATTR } from "#ffi/libfuse3/kernel.ts";
import { FOREVER_SEC } from "../invalidate/immutable-cache.ts";
import { timeout } from "../wire/attributes.ts";
import { Replies } from "../wire/replies.ts";
import type { ReplyWriter, RequestId } from "../wire/reply-writer.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";
import { ALIAS_PREFIX, PROBE_DIRECTORY, type Probe } from "./probe.ts";

/** The hidden directory has the last number of the synthetic directories, which are counted from the other end. */
const DIRECTORY_INO = Number.MAX_SAFE_INTEGER;
/** Only the mount's own user may enter the hidden directory. */
const DIRECTORY_PERMISSIONS = 0o100;
/** The length of the hidden directory's LOOKUP. Comparing it spares all other lookups the decoding of their name. */
const DIRECTORY_LOOKUP_BYTES = BODY + PROBE_DIRECTORY.length + 1;

export class ProbeRequests {
  readonly #probe: Probe;
  readonly #writer: ReplyWriter;
  readonly #fileReplies: Replies;
  /** Replies whose attributes never expire, and ignore the options uid and gid. */
  readonly #directoryReplies: Replies;
  readonly #directory: Attr;
  #inFlight = 0;
  #isClosed = false;

  constructor(probe: Probe, writer: ReplyWriter, replies: Replies) {
    this.#probe = probe;
    this.#writer = writer;
    this.#fileReplies = replies;
    const forever = { attrTimeout: timeout(FOREVER_SEC), entryTimeout: timeout(FOREVER_SEC) };
    this.#directoryReplies = new Replies(writer, { ...replies.settings, ...forever, owner: { uid: null, gid: null } });
    const owner = { uid: process.geteuid?.() ?? 0, gid: process.getegid?.() ?? 0 };
    this.#directory = syntheticAttr({ ino: DIRECTORY_INO, permissions: DIRECTORY_PERMISSIONS, nlink: 2, owner, time: { sec: 0, nsec: 0 } });
  }

  /** The number of requests that have no reply yet. */
  get inFlight(): number {
    return this.#inFlight;
  }

  /** Handles the request if it concerns the probe, and returns whether it does. */
  handle(request: RequestReader): boolean {
    const { opcode, ino } = request;
    if (ino === DIRECTORY_INO) this.#handleInDirectory(request);
    else if (opcode === FUSE_LOOKUP && namesDirectory(request)) this.#directoryReplies.entry(request, this.#directory, true);
    else if (opcode === FUSE_REMOVEXATTR && request.lastString(BODY).startsWith(ALIAS_PREFIX)) {
      // The probe only wants the inode's lock. After an error, inotify reports no change.
      const held = this.#probe.callOf(request.lastString(BODY))?.whileLocked?.();
      void this.#replyAfter(request, held, (id) => this.#writer.status(id, Errno.ENODATA));
    } else return false;
    return true;
  }

  #handleInDirectory(request: RequestReader): void {
    const call = request.opcode === FUSE_LOOKUP ? this.#probe.callOf(request.lastString(BODY)) : undefined;
    if (call !== undefined) void this.#replyAfter(request, call.lookup(), (id, attr) => this.#fileReplies.entry(id, attr, false));
    else if (request.opcode === FUSE_GETATTR) this.#directoryReplies.attr(request, this.#directory);
    else this.#writer.status(request, Errno.EACCES);
  }

  /** `result` must not reject. One that is no promise gets its reply before the next request is read. */
  async #replyAfter<T>(
    { unique, isRepeated }: RequestId,
    result: MaybePromise<T>,
    reply: (id: RequestId, value: T) => void,
  ): Promise<void> {
    this.#inFlight++;
    const value = result instanceof Promise ? await result : result;
    this.#inFlight--;
    if (!this.#isClosed) reply({ unique, isRepeated }, value);
  }

  /** Records that the kernel has evicted an inode. */
  noteForgotten(ino: number): void {
    if (ino === DIRECTORY_INO) void this.#probe.cacheDirectory();
  }

  /** No further reply is sent. */
  close(): void {
    this.#isClosed = true;
  }
}

function namesDirectory(lookup: RequestReader): boolean {
  return lookup.length === DIRECTORY_LOOKUP_BYTES && lookup.ino === lookup.rootIno && lookup.lastString(BODY) === PROBE_DIRECTORY;
}
