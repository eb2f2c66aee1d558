/** Selects the namespaces that `kiseki quota` shows to a user of a shared mount. */
import type { Shows } from "#client/admin/quota.ts";
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { type MountUsers, UserView } from "#client/fs/names/user-view.ts";
import { Permission } from "#client/fs/posix/acl.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Caller } from "#client/fs/posix/vfs.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";

export type MountedTree = Pick<OpenedFilesystem, "client" | "filesystem" | "volumes">;

/** `ino` is the directory that carries the command. Root and the mount's own user get undefined, because they see all. */
export function enterableBy(caller: Caller, ino: number, mount: MountedTree, users: MountUsers): Shows | undefined {
  const { client, filesystem, volumes } = mount;
  if (caller.uid === 0 || caller.uid === client.owner.uid) return undefined;
  const namespaceAt = (at: number): string | null => {
    try {
      return namespaceOf(filesystem.locate(at).volume.name);
    } catch (error) {
      // The directory only lists namespaces or snapshots.
      if (error instanceof FsError) return null;
      throw error;
    }
  };
  const [entered, only] = [namespaceAt(ino), namespaceAt(filesystem.rootIno)];
  const mounted = new Map(volumes.values().map((volume) => [namespaceOf(volume.name), volume]));
  const mayEnter: Shows = async (ns) => {
    // The kernel has let the user open this directory, maybe by groups that a mount in another pid namespace cannot learn.
    if (ns === entered) return true;
    if (only !== null && ns !== only) return false;
    // A mount of all namespaces opens a new one at its first lookup.
    if (!mounted.has(ns) && client.namespaces === "all") await filesystem.lookup(filesystem.rootIno, client.names.nameOf(ns));
    const namespace = (mounted.get(ns) ?? volumes.get(ns))?.namespace;
    if (namespace === undefined) return false;
    const top = await namespace.getDirectory(namespace.topNumber);
    return await new UserView(namespace, top, caller, users).may(top, Permission.SEARCH);
  };
  // Nobody can enter a namespace that is deleted or corrupt.
  return (ns) => mayEnter(ns).catch((error: unknown) => (error instanceof FsError ? false : Promise.reject(error)));
}
