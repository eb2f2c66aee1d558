/**
 * Finds out whether a path leads into a given mount, or onto a filesystem that has a server. It reads symbolic links and the mount table,
 * and never accesses the given mount, which may not exist yet or may have no process.
 */
import { readlinkSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { orDefault } from "#common/or-default.ts";
import { type MountEntry, mountAt, mountOf, readMounts } from "./mountinfo.ts";

/** Where a path leads. "inside": the path passes through the mount. "remote": it passes through another network or FUSE filesystem. */
export type Place = "inside" | "remote" | "local";

const REMOTE_TYPE = /^(nfs4?|lustre|gpfs|ceph|beegfs|panfs|wekafs|pvfs2|dvs|afs|cifs|smb3|autofs|fuse|fuse\..*)$/;
/** No process starts without these directories, so their filesystems count as local even on a diskless host. */
const SYSTEM_DIRECTORIES = ["/", "/usr"];
/** The kernel's limit for one lookup (path_resolution(7)). */
const LINKS_MAX = 40;

export class PathPlaces {
  readonly #mounts: readonly MountEntry[];
  /** Every directory at which the mount is visible, or will be once it is mounted. */
  readonly #entrances: ReadonlySet<string>;
  readonly #systemDevices: readonly (string | undefined)[];

  /** `mountpoint` is absolute, without symbolic links. */
  constructor(mountpoint: string, mounts: readonly MountEntry[] = readMounts()) {
    this.#mounts = mounts;
    this.#entrances = new Set([mountpoint, ...copiesOf(mountpoint, mounts)]);
    this.#systemDevices = SYSTEM_DIRECTORIES.map((path) => mountOf(path, mounts)?.device);
  }

  /**
   * The place of a path, which need not exist. A relative path starts at /, the working directory of a mount's processes.
   * @param readsRemoteLinks also follows the links on remote filesystems, and so waits for one that hangs
   */
  of(path: string, readsRemoteLinks = false): Place {
    let place: Place = "local";
    let [reached, names, links] = ["/", path.split("/"), 0];
    for (let name = names.shift(); name !== undefined && links <= LINKS_MAX; name = names.shift()) {
      reached = join(reached, name);
      if (this.#entrances.has(reached)) return "inside";
      const isRemote = this.#isRemote(reached);
      if (isRemote) place = "remote";
      const target = isRemote && !readsRemoteLinks ? null : linkTarget(reached);
      if (target === null) continue;
      links++;
      reached = target.startsWith("/") ? "/" : dirname(reached);
      names = [...target.split("/"), ...names];
    }
    return place;
  }

  #isRemote(path: string): boolean {
    const mount = mountOf(path, this.#mounts);
    return mount !== null && REMOTE_TYPE.test(mount.type) && !this.#systemDevices.includes(mount.device);
  }
}

/** The bind mounts of an existing mount. For a new mount, the directories to which it will propagate (mount_namespaces(7)). */
function copiesOf(mountpoint: string, mounts: readonly MountEntry[]): string[] {
  const parent = mountOf(mountpoint, mounts);
  if (parent === null) return [];
  const ofSameDevice = mounts.filter(({ device }) => device === parent.device);
  if (mountAt(mountpoint, mounts)?.type === "fuse.kiseki") return ofSameDevice.map((mount) => mount.mountpoint);
  const { peerGroup } = parent;
  if (peerGroup === undefined) return [];
  const directory = join(parent.root, relative(parent.mountpoint, mountpoint));
  return ofSameDevice
    .filter((mount) => [mount.peerGroup, mount.masterGroup].includes(peerGroup) && `${directory}/`.startsWith(join(mount.root, "/")))
    .map((mount) => join(mount.mountpoint, relative(mount.root, directory)));
}

/** The link's target, or null if the path is missing, inaccessible or no symbolic link. */
function linkTarget(path: string): string | null {
  return orDefault(null, () => readlinkSync(path));
}
