/**
 * INIT negotiation. libfuse requests the features that it knows through fuse_conn_info. To add newer ones, its reply is redirected to a
 * socket, patched, and then written to the device.
 */
import { type Pointer, toArrayBuffer } from "bun:ffi";
import type { Kernel } from "#common/process/system/kernel-features.ts";
import { close, duplicate, read, replace, seqpacketPair, write } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { FUSE_HANDLE_KILLPRIV_V2, FUSE_PARALLEL_DIROPS, FUSE_SETXATTR_EXT, fuse_init_out, fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import {
  FUSE_CAP_ASYNC_DIO,
  FUSE_CAP_ASYNC_READ,
  FUSE_CAP_ATOMIC_O_TRUNC,
  FUSE_CAP_CACHE_SYMLINKS,
  FUSE_CAP_DONT_MASK,
  FUSE_CAP_EXPLICIT_INVAL_DATA,
  FUSE_CAP_EXPORT_SUPPORT,
  FUSE_CAP_FLOCK_LOCKS,
  FUSE_CAP_IOCTL_DIR,
  FUSE_CAP_POSIX_ACL,
  FUSE_CAP_POSIX_LOCKS,
  FUSE_CAP_READDIRPLUS,
  FUSE_CAP_READDIRPLUS_AUTO,
  FUSE_CAP_WRITEBACK_CACHE,
  fuse_conn_info,
} from "#ffi/libfuse3/layout.ts";
import {
  FUSE_ALLOW_IDMAP_FLAGS2,
  FUSE_DIRECT_IO_ALLOW_MMAP_FLAGS2,
  FUSE_INIT_EXT,
  FUSE_PASSTHROUGH_FLAGS2,
  fuse_init_out_passthrough,
} from "#ffi/libfuse3/passthrough.ts";
import { FUSE_HAS_SYNCFS_FLAGS2 } from "#ffi/libfuse3/syncfs.ts";
import { MAX_IO_BYTES } from "./requests.ts";

/** Read-ahead, writeback and asynchronous direct requests in flight before the kernel blocks callers. The kernel's default is 12. */
export const MAX_BACKGROUND = 192;
/** Three quarters of MAX_BACKGROUND, the kernel's own ratio. Beyond it, streams read page by page; 64 of them have two requests each. */
const CONGESTION_THRESHOLD = 144;
/** FUSE_MAX_PAGES and BIG_WRITES are set by libfuse on its own when the kernel knows them. */
const WANTED =
  FUSE_CAP_ASYNC_READ |
  FUSE_CAP_ASYNC_DIO |
  FUSE_CAP_ATOMIC_O_TRUNC |
  FUSE_CAP_READDIRPLUS |
  FUSE_CAP_READDIRPLUS_AUTO |
  // File handles (name_to_handle_at(2), NFS) outlive the kernel's inode cache. The kernel then looks up "." and ".." by node id.
  FUSE_CAP_EXPORT_SUPPORT |
  // chattr and lsattr of directories.
  FUSE_CAP_IOCTL_DIR |
  FUSE_CAP_EXPLICIT_INVAL_DATA;

/** The lock types forwarded to us. The kernel handles the others locally, for this mount only. */
export interface LockOptions {
  readonly flock: boolean;
  readonly posix: boolean;
}

/** Fills in struct fuse_conn_info, in libfuse's init callback. */
export function wishFor(
  connection: Pointer,
  options: {
    writebackCache?: boolean;
    locks?: LockOptions;
    isImmutable?: boolean;
    acls?: boolean;
    maxRead?: number;
    readAheadBytes?: number;
  },
  kernel: Kernel,
): void {
  const view = new DataView(toArrayBuffer(connection, 0, fuse_conn_info.SIZE));
  let wanted = WANTED;
  // A link's target never changes, and a reused inode number has another generation.
  if (kernel.has("cachedListings")) wanted |= FUSE_CAP_CACHE_SYMLINKS;
  // Attributes never expire there, so a listing always saves the later lookups.
  if (options.isImmutable) wanted &= ~FUSE_CAP_READDIRPLUS_AUTO;
  if (options.writebackCache) wanted |= FUSE_CAP_WRITEBACK_CACHE;
  if (options.locks?.flock) wanted |= FUSE_CAP_FLOCK_LOCKS;
  if (options.locks?.posix) wanted |= FUSE_CAP_POSIX_LOCKS;
  // A default ACL replaces the umask, so the kernel must not apply that.
  if (options.acls === true) wanted |= FUSE_CAP_POSIX_ACL | FUSE_CAP_DONT_MASK;
  const capable = view.getUint32(fuse_conn_info.capable, true);
  view.setUint32(fuse_conn_info.want, wanted & capable, true);
  view.setUint32(fuse_conn_info.max_write, MAX_IO_BYTES, true);
  // libfuse requires the mount option's value here too.
  view.setUint32(fuse_conn_info.max_read, options.maxRead ?? 0, true);
  // The kernel takes the smaller of this and the device's read_ahead_kb (see tuning.ts).
  view.setUint32(fuse_conn_info.max_readahead, options.readAheadBytes ?? MAX_IO_BYTES, true);
  view.setUint32(fuse_conn_info.max_background, MAX_BACKGROUND, true);
  view.setUint32(fuse_conn_info.congestion_threshold, CONGESTION_THRESHOLD, true);
  view.setUint32(fuse_conn_info.time_gran, 1, true);
}

/**
 * Backing files may lie on any filesystem that is not itself stacked on another. Two, the kernel's limit, would allow overlayfs too, but
 * then nothing could be stacked on this mount.
 */
const MAX_STACK_DEPTH = 1;

/** Space for the out header, fuse_init_out, and fields of later versions. */
const REPLY_BUFFER_BYTES = 4096;

/** Features that libfuse cannot request. */
export interface InitWishes {
  /** FUSE_PASSTHROUGH. The kernel accepts it only from root, and not together with its writeback cache. */
  readonly passthrough: boolean;
  /** FUSE_DIRECT_IO_ALLOW_MMAP (Linux 6.6): handles with FOPEN_DIRECT_IO can be mapped shared too. */
  readonly sharedMappings: boolean;
  /** FUSE_SETXATTR_EXT: the kernel says whether a new ACL clears the set-group-ID bit. */
  readonly extendedSetxattr: boolean;
  /** FUSE_ALLOW_IDMAP. The kernel then withholds the caller's ids from most requests, on every mount of the filesystem. */
  readonly allowIdmap: boolean;
  /** FUSE_HAS_SYNCFS. The kernel offers it only if the host's root has opened the device. */
  readonly syncfs: boolean;
}

/** The negotiated features. */
export interface InitOutcome {
  readonly passthrough: boolean;
  readonly syncfs: boolean;
}

/** Flags that we add to the reply, in its two words. */
interface ExtraFlags {
  readonly flags: number;
  readonly flags2: number;
}

/**
 * The wanted flags that the kernel offers.
 * - PARALLEL_DIROPS: a lookup that waits for the node does not block the others in its directory. libfuse up to 3.16 accepts the wish for
 *   it, and leaves it out of the reply.
 * - HANDLE_KILLPRIV_V2: the kernel tells us when to clear set-id bits, instead of asking for security.capability before each write and
 *   sending a SETATTR of its own.
 */
function extraFlags(kernel: Kernel, wishes: InitWishes): ExtraFlags {
  const flags =
    FUSE_PARALLEL_DIROPS | (kernel.has("killPrivileges") ? FUSE_HANDLE_KILLPRIV_V2 : 0) | (wishes.extendedSetxattr ? FUSE_SETXATTR_EXT : 0);
  const flags2 =
    (wishes.allowIdmap ? FUSE_ALLOW_IDMAP_FLAGS2 : 0) |
    (wishes.syncfs && kernel.has("syncfs") ? FUSE_HAS_SYNCFS_FLAGS2 : 0) |
    (wishes.passthrough && kernel.has("passthrough") ? FUSE_PASSTHROUGH_FLAGS2 : 0) |
    (wishes.sharedMappings && kernel.has("directIoMappings") ? FUSE_DIRECT_IO_ALLOW_MMAP_FLAGS2 : 0);
  return flags2 === 0 ? { flags, flags2 } : { flags: flags | FUSE_INIT_EXT, flags2 };
}

/**
 * Replies to the INIT in the request buffer. `process` makes libfuse write its reply to `fd`, which is temporarily one end of a socket
 * pair. The reply then goes to the device with our flags added. Anything unexpected falls back to libfuse's unchanged reply. Throws if that
 * cannot be written either.
 */
export function replyToInit(fd: number, kernel: Kernel, wishes: InitWishes, process: () => void): InitOutcome {
  const extra = extraFlags(kernel, wishes);
  const detour = openDetour(fd);
  if (detour === null) {
    process();
    return { passthrough: false, syncfs: false };
  }
  using reply = new MappedMemory(REPLY_BUFFER_BYTES);
  let length: number;
  try {
    replace(detour.inner, fd);
    process();
  } finally {
    // Whatever happened, fd is the device again.
    replace(detour.device, fd);
    length = read(detour.outer, reply.address, reply.length);
    for (const descriptor of Object.values(detour)) close(descriptor);
  }
  if (length < fuse_out_header.SIZE) throw new Error(`libfuse did not reply to INIT (${length})`);
  const given = flagsOf(reply.view, length);
  const plain = Buffer.from(reply.bytes.subarray(0, length));
  const outcome = addFlags(reply.view, length, given, extra);
  if (outcome !== null && write(fd, reply.bytes.subarray(0, length)) === length) return outcome;
  const written = write(fd, plain);
  if (written !== length) throw new Error(`the kernel rejected the reply to INIT (${written})`);
  return { passthrough: false, syncfs: false };
}

/** The flags in a reply; 0 when it has none: the kernel's first INIT may be for a newer major version. */
function flagsOf(view: DataView, length: number): number {
  const failed = view.getInt32(fuse_out_header.error, true) !== 0;
  const flagsAt = fuse_out_header.SIZE + fuse_init_out.flags;
  return length >= flagsAt + 4 && !failed ? view.getUint32(flagsAt, true) : 0;
}

/** Patches libfuse's reply. Returns null if it is unrecognized. */
function addFlags(view: DataView, length: number, given: number, extra: ExtraFlags): InitOutcome | null {
  const body = fuse_out_header.SIZE;
  if (given === 0) return null;
  const isExtended = extra.flags2 !== 0 && length >= body + fuse_init_out.SIZE;
  const passthrough = isExtended && (extra.flags2 & FUSE_PASSTHROUGH_FLAGS2) !== 0;
  const flags = given | (isExtended ? extra.flags : extra.flags & ~FUSE_INIT_EXT);
  view.setUint32(body + fuse_init_out.flags, flags, true);
  if (isExtended) {
    // Without FUSE_INIT_EXT the kernel ignores flags2, so libfuse may not have cleared it.
    const flags2 = (given & FUSE_INIT_EXT) === 0 ? 0 : view.getUint32(body + fuse_init_out.flags2, true);
    view.setUint32(body + fuse_init_out.flags2, flags2 | extra.flags2, true);
    if (passthrough) view.setUint32(body + fuse_init_out_passthrough.max_stack_depth, MAX_STACK_DEPTH, true);
  }
  return { passthrough, syncfs: isExtended && (extra.flags2 & FUSE_HAS_SYNCFS_FLAGS2) !== 0 };
}

interface Detour {
  /** A duplicate of the device's descriptor, for restoring it. */
  readonly device: number;
  /** The socket that replaces the device. */
  readonly inner: number;
  /** The socket from which the reply is read. */
  readonly outer: number;
}

function openDetour(fd: number): Detour | null {
  let pair: [number, number];
  try {
    pair = seqpacketPair();
  } catch {
    return null;
  }
  try {
    return { device: duplicate(fd), inner: pair[0], outer: pair[1] };
  } catch {
    for (const descriptor of pair) close(descriptor);
    return null;
  }
}
