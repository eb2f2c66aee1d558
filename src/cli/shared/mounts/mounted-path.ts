/**
 * Resolves path arguments for all commands. A path that leads into a kiseki mount is resolved as the kernel would. Otherwise, if the
 * command also names a mount or pool, an absolute path starts at that mount's root. Paths use path-text.ts's encoding.
 */
import { lstatSync, readlinkSync, realpathSync, type Stats } from "node:fs";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { requireResolvable } from "#common/process/lifecycle/working-directory.ts";
import { type MountEntry, mountOf, readMounts } from "#common/process/system/mountinfo.ts";
import { basename, dirname, join, normalize, pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import { findMount } from "./find-mount.ts";
import { isUncovered, MOUNT_TYPE, refuseLocation, resolveMountpoint } from "./mountpoint.ts";

const REASONS: Readonly<Record<string, string>> = {
  ENOENT: "no such file or directory",
  ENOTDIR: "a component of the path is not a directory",
  ELOOP: "too many levels of symbolic links",
  ENAMETOOLONG: "file name too long",
  EACCES: "permission denied",
  ENOTCONN: "the mount's process has ended; mount again",
};

/** A path in a kiseki mount. The file need not exist. */
export interface LocatedPath {
  /** The absolute path. */
  readonly path: string;
  /** For a path in a bind mount, the original mount. */
  readonly mount: MountEntry;
  /** The absolute path from the mount's root. */
  readonly treePath: string;
}

export interface MountedPath extends LocatedPath {
  readonly stat: Stats;
}

interface Lookup {
  /** Follow a final symbolic link inside a mount. One outside is always followed. */
  readonly follow?: boolean;
}

function absolute(text: string): string {
  requireResolvable(text);
  return text.startsWith("/") ? text : `${pathText(readlinkSync("/proc/self/cwd", "buffer"))}/${text}`;
}

/** Resolves symbolic links in as much of the path as can be reached. */
function physical(path: string): string {
  try {
    return pathText(realpathSync(pathBytes(path), "buffer"));
  } catch {
    return path === "/" ? path : join(physical(dirname(path)), basename(path));
  }
}

function inMount(path: string): LocatedPath | null {
  const mounts = readMounts();
  const own = mountOf(path, mounts);
  if (own?.type !== MOUNT_TYPE) return null;
  const isOriginal = (mount: MountEntry): boolean =>
    mount.device === own.device &&
    mount.root === "/" &&
    findRuntimeEntry(mount.mountpoint) !== null &&
    (mount === own || isUncovered(mount));
  return { path, mount: mounts.find(isOriginal) ?? own, treePath: normalize(`${own.root}/${path.slice(own.mountpoint.length)}`) };
}

/**
 * Finds the kiseki mount that holds a path, or returns null if none does. Requests no attributes from the mount, so it finds a mountpoint
 * whose process hangs.
 */
export function locate(text: string, { follow = false }: Lookup = {}): LocatedPath | null {
  const path = absolute(text);
  const itself = follow || path.endsWith("/") ? null : inMount(join(physical(dirname(path)), basename(path)));
  return itself ?? inMount(physical(path));
}

/** The path from the root of the whole tree, of which the mount may show a subdirectory: the name of a dataset. */
export function datasetPath({ mount, treePath }: LocatedPath): string {
  return normalize(`${findMount(mount.mountpoint)?.subdir ?? ""}/${treePath}`);
}

/** @throws CommandError: there is no such file, or it is on another filesystem */
export function mountedPath(text: string, lookup: Lookup = {}): MountedPath {
  refuseLocation(text);
  const located = locate(text, lookup);
  const path = located?.path ?? normalize(absolute(text));
  try {
    const stat = lstatSync(pathBytes(path));
    if (located === null) throw new CommandError(ExitStatus.failure, `${path}: not in a kiseki mount; see: findmnt -t fuse.kiseki`);
    return { ...located, stat };
  } catch (error) {
    const why = REASONS[(error as NodeJS.ErrnoException).code ?? ""];
    if (why === undefined) throw error;
    throw new CommandError(ExitStatus.failure, `${path}: ${why}`, { cause: error });
  }
}

/**
 * The mountpoint above any path in a mount, for commands that show a whole mount. Outside kiseki mounts, the directory itself.
 * @throws CommandError
 */
export function mountpointOf(text: string): string {
  refuseLocation(text);
  const located = locate(text, { follow: true });
  if (located === null) return resolveMountpoint(text);
  return (located.treePath === "/" ? located : mountedPath(located.path)).mount.mountpoint;
}

/**
 * Resolves a path for a command that also names `base`. A relative path is tried below `base` first.
 * @throws CommandError
 */
export function mountedPathIn(base: LocatedPath, text: string): MountedPath {
  const follow = { follow: true };
  if (text.startsWith("/")) return mountedPath(locate(text) === null ? join(base.mount.mountpoint, normalize(text)) : text, follow);
  try {
    return mountedPath(`${base.path}/${text}`, follow);
  } catch (error) {
    if (locate(text)?.mount.device !== base.mount.device) throw error;
    return mountedPath(text, follow);
  }
}
