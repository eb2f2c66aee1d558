/** Opens the namespaces of some locations in one client, without a mount or a disk cache, and resolves their paths. */

import { applyExpiry } from "#client/assembly/filesystem/expiry-gate.ts";
import type { FilesystemJob } from "#client/assembly/filesystem/filesystem-job.ts";
import { type OpenedFilesystem, openFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { useSnapshot } from "#client/assembly/use-snapshot.ts";
import { refuseOutsideGrant } from "#client/assembly/within-grant.ts";
import type { SealedGrant } from "#client/crypto/grant-keys.ts";
import { openRoot } from "#client/fs/inodes/open-namespace.ts";
import { Errno, isStale } from "#client/fs/posix/errno.ts";
import { type Attr, RESERVED_NAME } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { isGoneFromNode } from "#client/fs/shard/node-calls.ts";
import { recordedRetention } from "#client/fs/trash/recorded-retention.ts";
import type { Volume } from "#client/fs/volume.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { formatLocation, type Location } from "./location.ts";
import { ignoring, typeOf } from "./tree.ts";
import { EmptyDirectory, VfsDirectory, VfsTree } from "./vfs-tree.ts";

/** The mode of directories that are created on the way to a location. */
const PARENT_MODE = 0o755;
/** As many small transfers as a node sends to its object store at once (node/chunks/objects/store-slots.ts). */
const SMALL_IN_FLIGHT_MAX = 128;
/** No kernel keeps inode numbers here. With the default, this memory would grow until 330,000 files have passed. */
const EVICTED_MAX = 32_768;
/** A sync works in many directories at once, so on a busy machine it reads a prefetched file many seconds later. */
const UNREAD_MS = 60_000;
const GONE = "the namespace was just deleted or renamed; see: kiseki namespace list";

/** The job's own namespaces, snapshot and caches are ignored. @throws CommandError, TransportError, NodeError, IntegrityError */
export async function openNamespaces(job: FilesystemJob, locations: readonly Location[]): Promise<OpenNamespaces> {
  const { grant } = job.credentials;
  if (grant !== undefined) for (const location of locations) requireGranted(location, grant);
  const namespaces = [...new Set(locations.map(({ namespace }) => namespace))];
  const caches = { cacheMode: "bypass", cacheL2MaxBytes: 0, cachePoolId: null } as const;
  const opened = await openFilesystem({
    ...job,
    smallInFlightMax: SMALL_IN_FLIGHT_MAX,
    unreadMs: UNREAD_MS,
    evictedMax: EVICTED_MAX,
    config: { ...job.config, namespaces, snapshot: null, ...caches },
  });
  opened.client.renewal.start(applyExpiry(opened.client.expiry, opened.filesystem));
  return new OpenNamespaces(opened, namespaces.length > 1, job.config.trashDays != null);
}

/** Refuses a location outside the grant. As in a mount, a grant of one snapshot shows that under the namespace's name too. */
function requireGranted({ namespace, snapshot }: Location, { namespaces }: SealedGrant): void {
  const granted = namespaces.find(({ name }) => name === namespace) ?? refuseOutsideGrant(`namespace ${namespace}`, namespaces);
  if (granted.snapshot !== null && snapshot !== null && snapshot !== granted.snapshot.name)
    refuseOutsideGrant(`snapshot ${snapshot}`, namespaces);
}

export class OpenNamespaces implements AsyncDisposable {
  readonly opened: OpenedFilesystem;
  /** Each namespace is a directory in the filesystem's root. */
  readonly #hasDirectories: boolean;
  readonly #isTrashGiven: boolean;
  /** The addresses of the snapshots that are in use. */
  readonly #usedSnapshots = new Set<string>();

  constructor(opened: OpenedFilesystem, hasDirectories: boolean, isTrashGiven: boolean) {
    this.#isTrashGiven = isTrashGiven;
    this.opened = opened;
    this.#hasDirectories = hasDirectories;
  }

  /** The live namespace, or the one snapshot of it that a grant shows. It need not have a root. @throws CommandError */
  volumeOf(location: Location): Volume {
    const { volumes, client } = this.opened;
    const found = volumes.values().find(({ name }) => !this.#hasDirectories || client.names.nameOf(name) === location.namespace);
    if (found === undefined) throw failure(location, GONE);
    return found;
  }

  async #root(location: Location): Promise<Attr> {
    const { filesystem, client } = this.opened;
    const { rootIno } = filesystem;
    const live = await (this.#hasDirectories ? filesystem.lookup(rootIno, location.namespace) : filesystem.getattr(rootIno));
    if (live === null) throw failure(location, GONE);
    const isGranted = filesystem.locate(live.ino).volume.isSnapshot;
    const root = location.snapshot === null || isGranted ? live : await filesystem.snapshotRoot(live.ino, location.snapshot);
    if (root === null) throw failure(location, `no snapshot ${location.snapshot} in this namespace; see: kiseki snapshot list`);
    const { volume } = filesystem.locate(root.ino);
    if (volume.isSnapshot && !this.#usedSnapshots.has(volume.name)) {
      this.#usedSnapshots.add(volume.name);
      await useSnapshot(client.session, volume.name);
    }
    return root;
  }

  /**
   * Whether the namespace has a root directory. False only for a namespace that was never mounted, if the job's createsRoots is false.
   * @throws CommandError, FsError
   */
  async hasRoot(location: Location): Promise<boolean> {
    try {
      await this.#root({ ...location, snapshot: null });
      return true;
    } catch (error) {
      if (isStale(error) && !isGoneFromNode(error)) return false;
      throw error;
    }
  }

  /** Like lstat(2), but no symbolic link on the way is followed either. null: it does not exist. @throws CommandError, FsError */
  async find(location: Location): Promise<Attr | null> {
    let attr: Attr | null = await this.#root(location);
    for (const [depth, name] of location.path.entries()) {
      if (attr === null) break;
      requireDirectory({ ...location, path: location.path.slice(0, depth) }, attr);
      attr = await this.opened.filesystem.lookup(attr.ino, name);
    }
    return attr;
  }

  /** The attributes of a path that must exist. No symbolic link is followed. */
  async resolve(location: Location): Promise<Attr> {
    const attr = await this.find(location);
    if (attr === null) throw failure(location, "no such file or directory");
    return attr;
  }

  /** @throws CommandError, FsError */
  async directory(location: Location): Promise<VfsDirectory> {
    const attr = await this.resolve(location);
    requireDirectory(location, attr);
    const { ino } = await this.#root(location);
    return new VfsDirectory(new VfsTree(this.opened, ino), attr.ino);
  }

  emptyDirectory(location: Location): EmptyDirectory {
    const ino = this.volumeOf(location).namespace.topIno;
    return new EmptyDirectory(new VfsTree(this.opened, ino), ino);
  }

  /** @throws CommandError */
  requireWritable(location: Location): void {
    if (location.snapshot !== null) throw failure(location, "a snapshot is read-only; name the namespace without @", ExitStatus.usage);
    if (location.path[0] === RESERVED_NAME) throw failure(location, `${RESERVED_NAME} is reserved; choose another path`, ExitStatus.usage);
    if (this.volumeOf(location).isReadOnly)
      throw failure(location, "the grant is read-only; ask for one with write access", ExitStatus.notAuthorized);
  }

  /** Unless the job sets trash_days itself, deleted files are kept as long as the namespace's mounts keep them. @throws FsError */
  async adoptTrash(location: Location): Promise<void> {
    const volume = this.volumeOf(location);
    const policyDays = this.opened.client.policy.trash_days;
    const days = this.#isTrashGiven ? 0 : await recordedRetention(volume.namespace);
    if (days > policyDays) volume.setTrash({ days, policyDays });
  }

  /** Like mkdir -p -m MODE. @throws CommandError, FsError */
  async createDirectory(location: Location, mode = PARENT_MODE): Promise<VfsDirectory> {
    this.requireWritable(location);
    if (!(await this.hasRoot(location))) await openRoot(this.volumeOf(location).namespace, this.opened.client.owner);
    await this.adoptTrash(location);
    let directory = await this.directory({ ...location, path: [] });
    for (const [depth, name] of location.path.entries()) {
      const isLast = depth === location.path.length - 1;
      if ((await directory.lookup(name)) === null) await ignoring([Errno.EEXIST], directory.mkdir(name, isLast ? mode : PARENT_MODE));
      directory = await this.directory({ ...location, path: location.path.slice(0, depth + 1) });
    }
    return directory;
  }

  /** Flushes, and ends the session. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.opened.close();
  }
}

function requireDirectory(location: Location, attr: Attr): void {
  if (typeOf(attr) === FileType.SYMLINK) throw failure(location, "is a symbolic link; give the path of its target");
  if (typeOf(attr) !== FileType.DIRECTORY) throw failure(location, "not a directory");
}

function failure(location: Location, why: string, status: ExitStatus = ExitStatus.failure): CommandError {
  return new CommandError(status, `${formatLocation(location)}: ${why}`);
}
