/** The calls that add or remove a name. It checks their arguments, and routes them to the volume's tree, trash or reserved directories. */
import type { FileOpener } from "./file-opener.ts";
import type { Inode } from "./inodes/inode.ts";
import type { RemovalChecks } from "./names/entries.ts";
import type { RetriedCalls } from "./names/retried-calls.ts";
import { AccessChecks, OTHER_VICTIM } from "./posix/access.ts";
import { FsError, isStale } from "./posix/errno.ts";
import { type Attr, type Caller, type CreatedFile, type Name, OpenFlag, RenameFlag } from "./posix/vfs.ts";
import { FileType } from "./records/inode-record.ts";
import { hashOfPlaceholder } from "./shard/corruption.ts";
import type { Volume } from "./volume.ts";
import type { VolumeTable } from "./volume-table.ts";

const RENAME_FLAGS_KNOWN = RenameFlag.NOREPLACE | RenameFlag.EXCHANGE | RenameFlag.WHITEOUT;
/** A create starts again if another mount has created and deleted the name meanwhile. Chance does not repeat that so many times. */
const CREATE_RACES_MAX = 256;
/** A random pause keeps a create from running in step with a mount that creates and deletes the name in a loop. */
const CREATE_PAUSE_MAX_MS = 10;

export class NameCalls {
  readonly #volumes: VolumeTable;
  readonly #opener: FileOpener;
  readonly #retries: RetriedCalls;

  constructor(volumes: VolumeTable, opener: FileOpener, retries: RetriedCalls) {
    this.#volumes = volumes;
    this.#opener = opener;
    this.#retries = retries;
  }

  async createInode(caller: Caller, parent: number, name: Name, mode: number, more: { rdev?: number; target?: Name } = {}): Promise<Attr> {
    requireNewName(name);
    const dir = await this.#volumes.directory(parent);
    const { tree, reserved } = this.#volumes.writable(parent);
    return this.#volumes.shown(await (reserved.make(caller, dir, name, mode) ?? tree.make(caller, dir, name, mode, more)));
  }

  async link(caller: Caller, ino: number, newParent: number, newName: Name): Promise<Attr> {
    const volume = this.#volumes.writable(newParent);
    if (this.#volumes.writable(ino) !== volume) throw new FsError("EXDEV");
    requireNewName(newName);
    const inode = await this.#volumes.inode(ino);
    if (inode.isDirectory) throw new FsError("EPERM");
    // A temporary file must be complete when it appears.
    if (inode.isOrphan && inode.isRegular && !inode.isGone) await volume.writes.flush(inode);
    const dir = await this.#volumes.directory(newParent);
    volume.reserved.requireMayName(caller, dir, newName);
    await volume.tree.link(inode, dir, newName, caller.request);
    return inode.knownInKernel?.shown ?? inode;
  }

  async unlink(caller: Caller, parent: number, name: Name): Promise<void> {
    const volume = this.#volumes.writable(parent);
    const { trash, tree, reserved } = volume;
    const directory = await this.#volumes.directory(parent);
    const { request = 0 } = caller;
    const access = this.#access(caller);
    const held = volume.namespace.directories.heldEntry(directory.number, name)?.number;
    let removed: Inode | null;
    if (reserved.isDay(directory)) removed = await tree.unlink(await reserved.holderOf(directory, name), name, request, access);
    else removed = await (trash ?? tree).unlink(directory, name, request, access);
    if (removed !== null) await afterRemoval(volume, removed, held);
  }

  async rmdir(caller: Caller, parent: number, name: Name, victim?: number): Promise<void> {
    const { trash, tree, reserved } = this.#volumes.writable(parent);
    const directory = await this.#volumes.directory(parent);
    if (reserved.has(directory)) await reserved.prune(directory, name);
    const remove = (checks: RemovalChecks): Promise<Inode> => tree.rmdir(directory, name, caller.request, checks);
    await this.#sparing(caller, victim, (access) => (trash === null ? remove(access) : trash.remove(directory, name, access, remove)));
  }

  async rename(
    caller: Caller,
    parent: number,
    name: Name,
    newParent: number,
    newName: Name,
    flags: number,
    victim?: number,
  ): Promise<void> {
    if ((flags & ~RENAME_FLAGS_KNOWN) !== 0 || ((flags & RenameFlag.EXCHANGE) !== 0 && flags !== RenameFlag.EXCHANGE))
      throw new FsError("EINVAL");
    requireNewName(newName);
    if ((flags & RenameFlag.EXCHANGE) !== 0) requireNewName(name);
    const volume = this.#volumes.writable(parent);
    if (this.#volumes.writable(newParent) !== volume) throw new FsError("EXDEV");
    const { trash, tree, reserved } = volume;
    const [dir, newDir] = [await this.#volumes.directory(parent), await this.#volumes.directory(newParent)];
    reserved.requireMayName(caller, dir, name);
    reserved.requireMayName(caller, newDir, newName);
    const from = reserved.isDay(dir) ? await reserved.holderOf(dir, name) : dir;
    const to = reserved.isDay(newDir) ? await reserved.holderOf(newDir, newName) : newDir;
    const whiteoutBy = (flags & RenameFlag.WHITEOUT) === 0 ? undefined : caller;
    const rename = (checks: RemovalChecks): Promise<Inode | null> =>
      tree.rename(from, name, to, newName, flags, caller.request, checks, whiteoutBy);
    const mayReplace = (flags & ~RenameFlag.WHITEOUT) === 0 && to === newDir;
    const held = volume.namespace.directories.heldEntry(to.number, newName)?.number;
    const replaced = await this.#sparing(caller, victim, (access) =>
      trash !== null && mayReplace ? trash.remove(to, newName, access, rename) : rename(access),
    );
    if (replaced !== null) await afterRemoval(volume, replaced, held);
  }

  async create(caller: Caller, parent: number, name: Name, mode: number, flags: number): Promise<CreatedFile> {
    requireNewName(name);
    const volume = this.#volumes.writable(parent);
    const dir = await this.#volumes.directory(parent);
    volume.reserved.requireMayName(caller, dir, name);
    for (let races = 0; races < CREATE_RACES_MAX; races++) {
      try {
        return await this.#openNew(volume, flags, () =>
          volume.tree.make(caller, dir, name, FileType.REGULAR | (mode & ~FileType.MASK), { isOpened: true }),
        );
      } catch (error) {
        if (!(error instanceof FsError && error.code === "EEXIST" && (flags & OpenFlag.O_EXCL) === 0)) throw error;
      }
      // Another mount created the file first, which is fine without O_EXCL.
      const existing = await this.#opener.openExisting(caller, dir, name, flags, false);
      if (existing !== null) return existing;
      await Bun.sleep(Math.random() * CREATE_PAUSE_MAX_MS);
    }
    throw volume.namespace.shard.rejectResponse(dir.number, "the node keeps refusing a new name as taken, but has no such entry");
  }

  async tmpfile(caller: Caller, parent: number, mode: number, flags: number): Promise<CreatedFile> {
    const volume = this.#volumes.writable(parent);
    const dir = await this.#volumes.directory(parent);
    return await this.#openNew(volume, flags, () => volume.tree.makeUnnamed(caller, dir, FileType.REGULAR | (mode & ~FileType.MASK)));
  }

  async #openNew(volume: Volume, flags: number, create: () => Promise<Inode>): Promise<CreatedFile> {
    const { order } = volume.namespace;
    const askedAt = order.now;
    const inode = await create();
    order.created(inode, askedAt);
    return { attr: inode, opened: await this.#opener.register(volume, inode, flags) };
  }

  /** Runs a removal that must hit `victim` (see Vfs.rmdir), unless another mount has removed that directory already. */
  async #sparing<T>(caller: Caller, victim: number | undefined, remove: (access: AccessChecks) => Promise<T>): Promise<T> {
    try {
      return await remove(this.#access(caller, victim));
    } catch (error) {
      if (error !== OTHER_VICTIM || victim === undefined || (await this.#exists(victim))) throw error;
      return await remove(this.#access(caller));
    }
  }

  async #exists(directory: number): Promise<boolean> {
    try {
      return !(await this.#volumes.inode(directory)).isOrphan;
    } catch (error) {
      if (isStale(error)) return false;
      throw error;
    }
  }

  #access(caller: Caller, victim?: number): AccessChecks {
    return new AccessChecks(caller, this.#retries.of(caller.pid), victim);
  }
}

/** Throws EINVAL for a placeholder name, which is reserved for corrupt entries. */
function requireNewName(name: Name): void {
  if (hashOfPlaceholder(name) !== null) throw new FsError("EINVAL");
}

/**
 * The kernel lowers the link count of the inode that it has looked up. Another mount may have given the name to `removed` since, unless the
 * name was leased at the start of the call, with the inode number `held`.
 */
async function afterRemoval(volume: Volume, removed: Inode, held: number | undefined): Promise<void> {
  volume.forgetDeleted(removed);
  if (held !== removed.number && !removed.isGone) await volume.namespace.kernel?.invalidateAttributes(removed.ino);
}
