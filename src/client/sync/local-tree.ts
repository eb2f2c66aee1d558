/**
 * A directory of this machine as a tree. Each inode is held by a descriptor, and each call names it through /proc/self/fd. That has the
 * effect of openat(2) and its relatives, which node:fs lacks: replacing a directory by a symbolic link cannot redirect a later call.
 *
 * On a local disk, short calls run on the main thread. On Lustre, NFS or FUSE any call may wait for a server, so all run in other threads.
 */

import { constants, openSync, statfsSync } from "node:fs";
import { ProcessTooOld } from "#client/control/control.ts";
import { LINEAGE_XATTR, type Lineage, lineageSchema, NO_LINEAGE } from "#client/control/lineage.ts";
import { isAclName } from "#client/fs/posix/acl.ts";
import { Errno, FsError } from "#client/fs/posix/errno.ts";
import { type Name, RESERVED_NAME, UNCOUNTED_READ } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { numberOf } from "#client/fs/volume-table.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { KIB, ROOT_INO } from "#common/protocol/limits.ts";
import { O_CLOEXEC, SEEK_DATA, SEEK_HOLE } from "#ffi/libc/constants.ts";
import { type InodeStatus, O_PATH } from "#ffi/libc/inodes.ts";
import { type ArgumentsOf, type CallName, callHere, type ResultOf } from "./local-calls.ts";
import { LocalPosition } from "./local-position.ts";
import { callInThread } from "./local-threads.ts";
import {
  type AttributeChange,
  type Capacity,
  type Directory,
  type DirectoryTraits,
  errnoOf,
  type File,
  ignoring,
  type ListedName,
  PRIVATE_DIRECTORY,
  PRIVATE_FILE,
  reservedNameError,
  SERVER_FREEING_DELAY_MS,
  STAT_BLOCK_BYTES,
  type Stat,
  type Tree,
  type TreeNode,
  typeOf,
} from "./tree.ts";

const { O_RDONLY, O_RDWR, O_CREAT, O_EXCL, O_DIRECTORY, O_NOFOLLOW, O_NONBLOCK, O_NOCTTY } = constants;

/** f_type (statfs(2)) of ext4, XFS, Btrfs, ZFS, F2FS, tmpfs and overlayfs. Their calls are faster than a switch to another thread. */
const DISK_TYPES = [0xef53, 0x58465342, 0x9123683e, 0x2fc12fc1, 0xf2f52010, 0x01021994, 0x794c7630];
const FUSE_TYPE = 0x65735546;
const FAT_TYPE = 0x4d44;
/** Larger reads and writes always run in another thread. */
const SHORT_MAX_BYTES = 256 * KIB;
/** A network filesystem reports the size of its transfers as its block size. Its disks usually have this one. */
const REMOTE_BLOCK_BYTES = 4 * KIB;
const SECOND_NS = 1e9;
/** The filesystems of DISK_TYPES and kiseki store nanoseconds, except for ext4 with small inodes. A round ctime there is a coincidence. */
const DISK_TIME_STEPS_NS = [SECOND_NS, 1];
/** Other filesystems may also store hundredths of a second (exFAT), milliseconds, microseconds, or 100 ns (SMB). */
const OTHER_TIME_STEPS_NS = [SECOND_NS, 1e7, 1e6, 1e3, 100, 1];
/** Another shard can make the directory read-only again between the chmod and the call. */
const UNLOCK_ATTEMPTS_MAX = 16;
const OWNER_ACCESS = 0o700;

/** Follows symbolic links in `path`. Only a writable tree unlocks read-only inodes, and can be synced. @throws the errors of node:fs */
export function openLocalDirectory(path: Buffer, isWritable: boolean): Promise<Directory> {
  const fd = openSync(path, O_PATH | O_DIRECTORY | O_CLOEXEC);
  const position = LocalPosition.of(pathOf(fd));
  return LocalDirectory.adopt(new LocalTree(fd, position, isWritable), fd, position);
}

function pathOf(fd: number): string {
  return `/proc/self/fd/${fd}`;
}

class LocalTree implements Tree {
  readonly uid = process.geteuid?.() ?? 0;
  readonly isWritable: boolean;
  readonly isRemote: boolean;
  readonly isFuse: boolean;
  readonly hasTrueIds: boolean;
  readonly rootFd: number;
  /** The resolution of timestamps. It starts at the coarsest value, and each ctime can only prove a finer one. */
  timeStepNs: number;
  /** The resolutions that the filesystem may have, coarsest first. */
  readonly #timeStepsNs: readonly number[];
  evictsPages = false;
  /**
   * The changes that were refused although the process is root: by NFS with root_squash, in a user namespace, or for lack of a capability.
   */
  readonly refused = { users: new Set<number>(), groups: new Set<number>(), xattrs: new Set<Name>() };
  /** A descriptor on each filesystem in the tree, by device. */
  readonly filesystems = new Map<string, number>();
  readonly #groups = new Set([process.getegid?.(), ...(process.getgroups?.() ?? [])]);

  constructor(rootFd: number, { isKiseki }: LocalPosition, isWritable: boolean) {
    const type = statfsSync(pathOf(rootFd)).type >>> 0;
    this.rootFd = rootFd;
    this.hasTrueIds = isKiseki || type !== FUSE_TYPE;
    this.isWritable = isWritable;
    this.isRemote = !DISK_TYPES.includes(type);
    this.isFuse = type === FUSE_TYPE;
    this.#timeStepsNs = isKiseki || !this.isRemote ? DISK_TIME_STEPS_NS : OTHER_TIME_STEPS_NS;
    this.timeStepNs = type === FAT_TYPE ? 2 * SECOND_NS : SECOND_NS;
  }

  call<N extends CallName>(name: N, ...args: ArgumentsOf<N>): MaybePromise<ResultOf<N>> {
    return this.isRemote ? callInThread(name, args) : callHere(name, args);
  }

  /** Closes a descriptor that was not written, or whose file is given up. */
  release(fd: number): void {
    if (this.isRemote) callInThread("close", [fd]).catch(() => undefined);
    else callHere("close", [fd]);
  }

  maySetUser(uid: number): boolean {
    return (this.uid === 0 || this.uid === uid) && !this.refused.users.has(uid);
  }

  maySetGroup(gid: number): boolean {
    return (this.uid === 0 || this.#groups.has(gid)) && !this.refused.groups.has(gid);
  }

  /** Other namespaces, such as system.nfs4_acl or lustre.lov, describe one filesystem's own state. */
  handlesXattr(name: Name): boolean {
    return isAclName(name) || name.startsWith("user.") || (this.uid === 0 && isPrivileged(name) && !this.refused.xattrs.has(name));
  }

  statOf({ device, ino, mode, nlink, uid, gid, rdev, size, blocks, atime, mtime, ctime }: InodeStatus): Stat {
    if (this.timeStepNs <= SECOND_NS && ctime.nsec % this.timeStepNs !== 0)
      this.timeStepNs = this.#timeStepsNs.find((step) => ctime.nsec % step === 0) ?? 1;
    return { id: `${device}:${ino}`, mode, nlink, uid, gid, rdev, size, blocks, atime, mtime, ctime };
  }

  async sync(): Promise<void> {
    for (const fd of this.filesystems.values()) {
      await callInThread("syncfs", [fd]);
      // On a kiseki mount, this syncs the whole namespace. Some filesystems have no fsync for directories.
      await ignoring([Errno.EINVAL], callInThread("fsync", [fd]));
    }
  }

  #statfs(device: string): MaybePromise<ResultOf<"statfs">> {
    return this.call("statfs", pathOf(this.filesystems.get(device) ?? this.rootFd));
  }

  /** The free bytes, including root's reserve, which a deletion refills first. */
  async freeBytes(device = ""): Promise<number> {
    const { bfree, bsize } = await this.#statfs(device);
    return bfree * bsize;
  }

  async capacity(device: string): Promise<Capacity> {
    const { bavail, bsize, files, ffree } = await this.#statfs(device);
    const blockBytes = this.isRemote ? REMOTE_BLOCK_BYTES : bsize;
    const costOf = (bytes: number): number => Math.ceil(bytes / blockBytes) * blockBytes;
    return {
      // A filesystem without a table of inodes reports none.
      free: { bytes: bavail * bsize, inodes: files === 0 ? Number.POSITIVE_INFINITY : ffree },
      costOf,
      gainOf: ({ blocks }) => ({ bytes: costOf(blocks * STAT_BLOCK_BYTES), inodes: 1 }),
    };
  }

  async freeingDelayMs(): Promise<number> {
    return this.isRemote ? SERVER_FREEING_DELAY_MS : 0;
  }

  async dropCaches(): Promise<void> {
    this.evictsPages = true;
  }
}

function isPrivileged(xattr: Name): boolean {
  return xattr.startsWith("trusted.") || xattr.startsWith("security.");
}

function requireStatus(status: InodeStatus | null): InodeStatus {
  if (status === null) throw new FsError("ENOENT");
  return status;
}

class LocalNode implements TreeNode {
  readonly tree: LocalTree;
  protected readonly fd: number;
  protected readonly path: string;

  constructor(tree: LocalTree, fd: number) {
    this.tree = tree;
    this.fd = fd;
    this.path = pathOf(fd);
  }

  /** If the inode's own mode denies the call, as in a read-only directory, its owner gets access for the duration of the call. */
  protected async call<N extends CallName>(name: N, ...args: ArgumentsOf<N>): Promise<ResultOf<N>> {
    try {
      return await this.tree.call(name, ...args);
    } catch (error) {
      return this.unlocked(error, () => callHere(name, args));
    }
  }

  /** Repeats a denied call while the inode's owner has access. It blocks, so that no other task of this process sees the changed mode. */
  protected unlocked<T>(denial: unknown, call: () => T): T {
    let error = denial;
    for (let attempt = 0; attempt < UNLOCK_ATTEMPTS_MAX && errnoOf(error) === Errno.EACCES && this.tree.isWritable; attempt++) {
      const { mode, uid } = requireStatus(callHere("stat", [this.fd, ""]));
      if (uid !== this.tree.uid) break;
      const isLocked = (mode & OWNER_ACCESS) !== OWNER_ACCESS;
      if (isLocked) callHere("chmod", [this.path, (mode | OWNER_ACCESS) & ~FileType.MASK]);
      try {
        return call();
      } catch (next) {
        error = next;
      } finally {
        if (isLocked) callHere("chmod", [this.path, mode & ~FileType.MASK]);
      }
    }
    throw error;
  }

  async stat(): Promise<Stat> {
    return this.tree.statOf(requireStatus(await this.tree.call("stat", this.fd, "")));
  }

  readlink(): Promise<Name> {
    return this.call("readlink", this.fd);
  }

  async xattrs(): Promise<Map<Name, Uint8Array>> {
    const found = new Map<Name, Uint8Array>();
    const names = await this.call("xattrNames", this.path).catch((error) =>
      errnoOf(error) === Errno.EOPNOTSUPP ? [] : Promise.reject(error),
    );
    for (const name of names.filter((listed) => this.tree.handlesXattr(listed))) {
      const read = this.call("xattrValue", this.path, name).then((value) => found.set(name, value));
      await ignoring([Errno.ENODATA], read);
    }
    return found;
  }

  async setXattr(name: Name, value: Uint8Array | null): Promise<void> {
    const refusals = isPrivileged(name) ? [Errno.EPERM, Errno.EACCES, Errno.EOPNOTSUPP] : [];
    if (!(await ignoring(refusals, this.call("changeXattr", this.path, name, value)))) this.tree.refused.xattrs.add(name);
  }

  async setAttributes({ uid, gid, mode, atime, mtime }: AttributeChange): Promise<void> {
    const { users, groups } = this.tree.refused;
    // EINVAL: the id has no mapping in this user namespace.
    const chown = (user: number, group: number): Promise<boolean> =>
      ignoring([Errno.EPERM, Errno.EINVAL], this.call("chown", this.path, user, group));
    if (gid !== undefined && !(await chown(-1, gid))) groups.add(gid);
    if (uid !== undefined && !(await chown(uid, -1))) users.add(uid);
    // A filesystem without modes still gets the times, by which the next run skips the file.
    if (atime !== undefined || mtime !== undefined) await this.call("setTimes", this.path, atime, mtime);
    if (mode !== undefined) await this.call("chmod", this.path, mode);
  }

  [Symbol.dispose](): void {
    this.tree.release(this.fd);
  }
}

class LocalDirectory extends LocalNode implements Directory {
  readonly traits: DirectoryTraits;
  readonly #id: string;
  readonly #position: LocalPosition;
  readonly #depth: number;

  private constructor(tree: LocalTree, fd: number, position: LocalPosition, { device, ino }: InodeStatus, parent?: LocalDirectory) {
    super(tree, fd);
    this.#id = `${device}:${ino}`;
    this.#position = position;
    this.#depth = parent === undefined ? 0 : parent.#depth + 1;
    this.traits = {
      isMountPoint: position.isMountPoint,
      device,
      deviceDepth: parent?.traits.device === device ? parent.traits.deviceDepth : this.#depth,
      isNamespaceRoot: position.isKiseki && numberOf(Number(ino)) === ROOT_INO,
      mayIgnoreCase: !position.isKiseki,
    };
  }

  static async adopt(tree: LocalTree, fd: number, position: LocalPosition, parent?: LocalDirectory): Promise<LocalDirectory> {
    try {
      const status = requireStatus(await tree.call("stat", fd, ""));
      const directory = new LocalDirectory(tree, fd, position, status, parent);
      if (tree.isWritable && !tree.filesystems.has(status.device)) tree.filesystems.set(status.device, await directory.#openForReading());
      return directory;
    } catch (error) {
      tree.release(fd);
      throw error;
    }
  }

  async identities(): Promise<string[]> {
    return [this.#id, this.#position.identity, ...(await this.#lineage()).identities];
  }

  async ancestors(): Promise<string[]> {
    return [...this.#position.ancestors, ...(await this.#lineage()).ancestors];
  }

  /** The call never blocks this thread, whose client may have to return a lease for it. */
  async #lineage(): Promise<Lineage> {
    if (!this.#position.isKiseki) return NO_LINEAGE;
    try {
      return lineageSchema.parse(JSON.parse(Buffer.from(await callInThread("xattrValue", [this.path, LINEAGE_XATTR])).toString()));
    } catch (error) {
      if (errnoOf(error) !== Errno.EOPNOTSUPP) throw error;
      throw new CommandError(ExitStatus.failure, `cannot check a mount for overlap with the other side: ${new ProcessTooOld().message}`);
    }
  }

  #openForReading(): Promise<number> {
    return this.call("open", this.path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
  }

  /** A namespace's names come from its writers, and need not be valid. @throws FsError */
  #valid(name: Name): Name {
    if (/^\.{0,2}$|[/\0]/.test(name)) throw new FsError("EINVAL", "this is not a valid name of a file");
    // The reserved directory holds the trash.
    if (this.tree.isWritable && this.traits.isNamespaceRoot && name === RESERVED_NAME) throw reservedNameError();
    return name;
  }

  #at(name: Name): string {
    return `${this.path}/${this.#valid(name)}`;
  }

  #open(name: Name, flags: number): Promise<number> {
    return this.call("open", this.#at(name), flags | O_NOFOLLOW | O_CLOEXEC, PRIVATE_FILE);
  }

  async *list(): AsyncGenerator<ListedName[]> {
    const fd = await this.#openForReading();
    try {
      for (let page = await this.call("entries", fd); page.length > 0; page = await this.call("entries", fd)) {
        const entries = page.filter(({ name }) => name !== "." && name !== "..");
        const untyped = entries.filter(({ type }) => type === 0);
        const stats = await Promise.all(untyped.map(({ name }) => this.lookup(name).catch(() => null)));
        // The caller's own lookup reports one that has failed.
        for (const [i, entry] of untyped.entries()) entry.type = typeOf(stats[i] ?? { mode: FileType.REGULAR });
        yield entries;
      }
    } finally {
      this.tree.release(fd);
    }
  }

  async lookup(name: Name): Promise<Stat | null> {
    const status = await this.call("stat", this.fd, this.#valid(name));
    return status === null ? null : this.tree.statOf(status);
  }

  async open(name: Name): Promise<TreeNode> {
    return new LocalNode(this.tree, await this.#open(name, O_PATH));
  }

  async openDirectory(name: Name): Promise<Directory> {
    return await LocalDirectory.adopt(this.tree, await this.#open(name, O_PATH | O_DIRECTORY), this.#position.child(name), this);
  }

  /** The name may have become a FIFO or a terminal since its lookup. The caller sees that in stat(). */
  async openFile(name: Name, isWritable = false): Promise<File> {
    const fd = await this.#open(name, (isWritable ? O_RDWR : O_RDONLY | UNCOUNTED_READ) | O_NONBLOCK | O_NOCTTY);
    if (this.tree.evictsPages) await this.call("evictPages", fd);
    return new LocalFile(this.tree, fd);
  }

  async createFile(name: Name): Promise<File> {
    return new LocalFile(this.tree, await this.#open(name, O_RDWR | O_CREAT | O_EXCL));
  }

  async mkdir(name: Name): Promise<void> {
    await this.call("mkdir", this.#at(name), PRIVATE_DIRECTORY);
  }

  async symlink(name: Name, target: Name): Promise<void> {
    await this.call("symlink", target, this.#at(name));
  }

  async mknod(name: Name, type: number, rdev: number): Promise<void> {
    await this.call("mknod", this.fd, this.#valid(name), type | PRIVATE_FILE, rdev);
  }

  async link(name: Name, directory: Directory, existing: Name): Promise<void> {
    if (!(directory instanceof LocalDirectory)) throw new FsError("EXDEV");
    const paths: [string, string] = [directory.#at(existing), this.#at(name)];
    // Either directory may deny it.
    await this.call("link", ...paths).catch((error) =>
      directory.unlocked(error, () => this.unlocked(error, () => callHere("link", paths))),
    );
  }

  async rename(name: Name, newName: Name): Promise<void> {
    await this.call("rename", this.#at(name), this.#at(newName));
  }

  async unlink(name: Name): Promise<void> {
    await this.call("unlink", this.#at(name));
  }

  discard(name: Name, isDirectory = false): Promise<void> {
    return isDirectory ? this.rmdir(name) : this.unlink(name);
  }

  async rmdir(name: Name): Promise<void> {
    await this.call("rmdir", this.#at(name));
  }

  override [Symbol.dispose](): void {
    super[Symbol.dispose]();
    if (this.fd === this.tree.rootFd) for (const fd of this.tree.filesystems.values()) this.tree.release(fd);
  }
}

class LocalFile extends LocalNode implements File {
  #isOpen = true;

  async #transfer<N extends "read" | "write">(name: N, args: ArgumentsOf<N>): Promise<ResultOf<N>> {
    const data = args[2];
    const isSlow = this.tree.isRemote || data.length > SHORT_MAX_BYTES;
    return isSlow && data.buffer instanceof SharedArrayBuffer ? await callInThread(name, args) : callHere(name, args);
  }

  read(offset: number, into: Uint8Array): Promise<number> {
    return this.#transfer("read", [this.fd, offset, into]);
  }

  async nextData(offset: number): Promise<{ start: number; end: number } | null> {
    const start = await this.call("seek", this.fd, offset, SEEK_DATA);
    const end = start === null ? null : await this.call("seek", this.fd, start, SEEK_HOLE);
    return start === null || end === null ? null : { start, end };
  }

  write(offset: number, data: Uint8Array): Promise<void> {
    return this.#transfer("write", [this.fd, offset, data]);
  }

  truncate(size: number): Promise<void> {
    return this.call("truncate", this.fd, size);
  }

  async share(): Promise<null> {
    return null;
  }

  async sharesContent(): Promise<null> {
    return null;
  }

  sync(): Promise<void> {
    return callInThread("fsync", [this.fd]);
  }

  async close(): Promise<void> {
    // syncfs(2) may not reach a FUSE server.
    if (this.tree.isFuse) await this.sync();
    this.#isOpen = false;
    await this.tree.call("close", this.fd);
  }

  override [Symbol.dispose](): void {
    if (this.#isOpen) super[Symbol.dispose]();
  }
}
