/**
 * System calls on a file of this mount, for three things that no FUSE notification does: reading the kernel's size of the file, lowering
 * it, and taking the inode's lock.
 *
 * The calls name the file by an alias in the mount's root, so they need neither its path nor a capability. An alias contains a secret, and
 * exists only while its call runs. No listing shows it.
 */
import type { Attr, Name, Offset } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { Logger } from "#common/log.ts";
import { FUSE_LOOKUP, FUSE_REMOVEXATTR } from "#ffi/libfuse3/kernel.ts";
import { BODY, type RequestReader } from "../wire/requests.ts";
import type { ProbePool } from "./probe-pool.ts";

/** How the mount replies to the requests of one call. */
export interface ProbeReplies {
  /** The attributes for the LOOKUP of the alias. */
  lookup(): MaybePromise<Attr>;
  /** Runs while the call holds the inode's lock. */
  whileLocked?(): MaybePromise<void>;
}

export class Probe {
  /** Whether the last call has reached this mount. A call cannot if the mountpoint is hidden from this process, or was moved or covered. */
  isUsable: boolean;
  readonly #pool: Pick<ProbePool, "call"> | null;
  readonly #log: Logger;
  /** An alias also serves as the name of an extended attribute. The kernel checks no permission for those that begin with "system.". */
  readonly #prefix = `system.kiseki-${crypto.randomUUID()}`;
  readonly #calls = new Map<Name, ProbeReplies>();

  /** `pool` is null for a mount that has no mountpoint of its own. */
  constructor(pool: Pick<ProbePool, "call"> | null, log: Logger) {
    this.isUsable = pool !== null;
    this.#pool = pool;
    this.#log = log;
  }

  /** The running call that has sent this request, if any. */
  senderOf(request: RequestReader): ProbeReplies | undefined {
    if (this.#calls.size === 0 || (request.opcode !== FUSE_LOOKUP && request.opcode !== FUSE_REMOVEXATTR)) return undefined;
    return this.#calls.get(request.lastString(BODY));
  }

  /** Looks the file up. Resolves to the kernel's size of it afterwards, or to null after a failure. */
  async size(ino: number, replies: ProbeReplies): Promise<Offset | null> {
    const size = await this.#call("size", ino, replies);
    if (size === null || size < 0) return null;
    return size <= Number.MAX_SAFE_INTEGER ? Number(size) : size;
  }

  /** Takes the inode's lock, as removexattr(2) does. Resolves when the call has returned. */
  async lock(ino: number, replies: ProbeReplies): Promise<void> {
    await this.#call("lock", ino, replies);
  }

  async #call(call: "size" | "lock", ino: number, replies: ProbeReplies): Promise<bigint | null> {
    if (this.#pool === null) return null;
    // A file's aliases are reused, because the kernel revalidates a cached name without locking its directory.
    let alias = `${this.#prefix}-${call}-${ino}`;
    while (this.#calls.has(alias)) alias += "+";
    let hasArrived = false;
    const lookup = (): MaybePromise<Attr> => {
      hasArrived = true;
      return replies.lookup();
    };
    this.#calls.set(alias, { ...replies, lookup });
    const result = await this.#pool.call(call, alias);
    this.#calls.delete(alias);
    if (this.isUsable && !hasArrived && result !== null)
      this.#log.warn({ errno: -Number(result) }, "cannot reach the mount by its path; writers and shared files now bypass the page cache");
    this.isUsable = hasArrived;
    return hasArrived ? result : null;
  }
}
