/** Makes a path of the live tree equal to the same path in a snapshot: a sync within one namespace, which moves no chunks. */

import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { type Location, parentOf } from "./location.ts";
import type { OpenNamespaces } from "./open-locations.ts";
import { isLimited, quotasLeft } from "./quotas.ts";
import { fitsWithTrash, inlineBytes, mayFit, type RestorePlan } from "./restore-space.ts";
import type { SyncChange, SyncOptions } from "./run.ts";
import { type SyncResult, syncTrees } from "./sync.ts";
import { type Directory, typeOf } from "./tree.ts";

const PERMISSION_BITS = 0o7777;

/** A location's attributes, or null if it does not exist. Unlike OpenNamespaces.find, it accepts a parent that is no directory. */
async function attrAt(namespaces: OpenNamespaces, location: Location): Promise<Attr | null> {
  const hasParent =
    location.path.length === 0 ? await namespaces.hasRoot(location) : (await typeAt(namespaces, parentOf(location))) === FileType.DIRECTORY;
  return hasParent ? await namespaces.find(location) : null;
}

export async function typeAt(namespaces: OpenNamespaces, location: Location): Promise<number | null> {
  const attr = await attrAt(namespaces, location);
  return attr && typeOf(attr);
}

/** All methods throw as syncTrees. */
export class Restore {
  readonly #namespaces: OpenNamespaces;
  readonly #source: Location;
  readonly #isInSnapshot: boolean;
  readonly #liveParent: Location;
  readonly #stop: AbortSignal | undefined;

  /** `source` names the snapshot. A path that is not in it is deleted, and such a root is emptied. */
  constructor(namespaces: OpenNamespaces, source: Location, isInSnapshot: boolean, stop?: AbortSignal) {
    this.#namespaces = namespaces;
    this.#source = source;
    this.#isInSnapshot = isInSnapshot;
    this.#liveParent = { ...parentOf(source), snapshot: null };
    this.#stop = stop;
  }

  /** @throws CommandError if a parent in the live tree is no directory */
  async run(hooks: SyncOptions): Promise<SyncResult> {
    const [namespaces, live] = [this.#namespaces, this.#liveParent];
    await this.#chooseTrash();
    for (const [depth, name] of this.#isInSnapshot ? live.path.entries() : []) {
      const path = live.path.slice(0, depth);
      await restoreParent(await namespaces.directory({ ...this.#source, path }), await namespaces.directory({ ...live, path }), name);
    }
    return await this.#sync(await namespaces.directory(live), { ...hooks, mayDeleteBefore: () => this.#mayDeleteBefore() });
  }

  /** Plans the restore, and changes nothing. null: some entries fail. */
  async plan(): Promise<RestorePlan | null> {
    const [namespaces, live] = [this.#namespaces, this.#liveParent];
    const plan = { created: { bytes: 0, inodes: 0 }, deleted: { bytes: 0, inodes: 0 }, sharedBytes: 0 };
    const namesLeft = new Map<number, number>();
    const onChange = async ({ action, path, type, bytes }: SyncChange): Promise<void> => {
      if (action === "update" || path === "") return;
      if (action === "copy") plan.created.inodes++;
      plan.created.bytes += inlineBytes(bytes);
      plan.sharedBytes += bytes - inlineBytes(bytes);
      const old = await attrAt(namespaces, { ...live, path: [...live.path, ...path.split("/")] });
      // A replaced directory is also reported as deleted, and so is a file that a directory replaces.
      if (old === null || ([type, typeOf(old)].includes(FileType.DIRECTORY) && action !== "delete")) return;
      const left = typeOf(old) === FileType.DIRECTORY ? 0 : (namesLeft.get(old.ino) ?? old.nlink) - 1;
      if (left > 0) return void namesLeft.set(old.ino, left);
      plan.deleted.inodes++;
      plan.deleted.bytes += Number(old.size);
    };
    const destination = (await attrAt(namespaces, live)) === null ? null : await namespaces.directory(live);
    return (await this.#sync(destination, { dryRun: true, onChange })).failures === 0 ? plan : null;
  }

  /** Replaced files would keep their space in the trash, and no later attempt could free it. */
  async #chooseTrash(): Promise<void> {
    await this.#namespaces.adoptTrash(this.#source);
    const volume = this.#namespaces.volumeOf(this.#source);
    if (volume.trash === null) return;
    const left = await quotasLeft(this.#namespaces.opened.client.node, volume.name);
    const plan = isLimited(left) ? await this.plan() : null;
    if (plan !== null && !fitsWithTrash(plan, left) && mayFit(plan, left)) volume.setTrash(null);
  }

  /** A full namespace is restored by deleting first, unless that cannot succeed either. The trash would keep the space. */
  async #mayDeleteBefore(): Promise<boolean> {
    const volume = this.#namespaces.volumeOf(this.#source);
    const plan = await this.plan();
    if (plan === null || !mayFit(plan, await quotasLeft(this.#namespaces.opened.client.node, volume.name))) return false;
    volume.setTrash(null);
    return true;
  }

  async #sync(destination: Directory | null, options: SyncOptions): Promise<SyncResult> {
    const [namespaces, source] = [this.#namespaces, this.#source];
    const from = this.#isInSnapshot ? await namespaces.directory(parentOf(source)) : namespaces.emptyDirectory(source);
    const fixed = { deletes: true, checksum: true, only: source.path.at(-1), keepsRootAccess: !this.#isInSnapshot, stop: this.#stop };
    return await syncTrees(from, destination, { ...options, ...fixed });
  }
}

/** Creates a missing parent with its former owner and permissions, so that the restored files are no more exposed than they were. */
async function restoreParent(source: Directory, destination: Directory, name: Name): Promise<void> {
  if ((await destination.lookup(name)) !== null) return;
  await destination.mkdir(name);
  using former = await source.open(name);
  using created = await destination.open(name);
  const [{ mode, uid, gid }, xattrs] = await Promise.all([former.stat(), former.xattrs()]);
  await created.setAttributes({ uid, gid });
  // The new directory may have inherited an ACL.
  for (const key of (await created.xattrs()).keys()) await created.setXattr(key, null);
  for (const [key, value] of xattrs) await created.setXattr(key, value);
  await created.setAttributes({ mode: mode & PERMISSION_BITS });
}
