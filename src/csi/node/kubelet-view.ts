/**
 * Proves that the kubelet sees a mount of the plugin's container. Otherwise the container runtime would create the missing directory, and
 * the pod would write to the machine's own disk.
 */
import { existsSync, readFileSync, readlinkSync } from "node:fs";
import { basename, dirname, isAbsolute, join } from "node:path";
import { type MountEntry, mountAt, mountOf, parseMountinfo } from "#common/process/system/mountinfo.ts";
import { Code, StatusError } from "../grpc/status.ts";

/** MAXSYMLINKS of Linux. */
const LINKS_MAX = 40;
/** Before Linux 5.8, a read of the mount table can miss an entry while others change. */
const TABLE_READS = 3;
/** Matches a volume's path, and captures the kubelet's directory. */
const KUBELET_PATH = /^(.+)\/(?:pods\/[^/]+\/volumes|plugins\/kubernetes\.io)\//;

/** A path of a call. */
export interface KubeletPath {
  /** The path as the kubelet has written it. */
  readonly given: string;
  /** The path as the plugin's mount table shows it. */
  readonly real: string;
  /** The kubelet's pid, or null if the plugin's pid namespace does not have it. */
  readonly callerPid: number | null;
}

function unseen({ given }: KubeletPath, cause: string): StatusError {
  const directory = KUBELET_PATH.exec(given)?.[1] ?? "the kubelet's --root-dir";
  const remedy = `set the chart's plugin.kubeletDir (--kubelet-dir) to ${directory}, which the plugin needs with Bidirectional propagation`;
  return new StatusError(Code.failedPrecondition, `${given}: ${cause}; ${remedy}`);
}

/** The kubelet creates the parent before its call. @throws StatusError */
export function requireParent(path: KubeletPath): void {
  if (!existsSync(dirname(path.real))) throw unseen(path, "its parent directory does not exist in the plugin's container");
}

/** realpath(3) for a process with another root. The kernel would resolve an absolute link from this process's root. */
function realPathIn(root: string, path: string): string {
  let names = path.split("/");
  let real = "/";
  for (let links = 0, name = names.shift(); name !== undefined && links <= LINKS_MAX; name = names.shift()) {
    try {
      const link = readlinkSync(root + join(real, name));
      names = [...link.split("/"), ...names];
      if (isAbsolute(link)) real = "/";
      links++;
    } catch (error) {
      if (!["EINVAL", "ENOENT"].includes((error as NodeJS.ErrnoException).code ?? "")) throw error;
      real = join(real, name);
    }
  }
  return real;
}

/** Whether the process has the mount at `path`. null: the plugin may not look, or the process has exited. */
function isSeenBy(pid: number, path: string, { device }: MountEntry): boolean | null {
  try {
    const real = join(realPathIn(`/proc/${pid}/root`, dirname(path)), basename(path));
    for (let read = 0; read < TABLE_READS; read++)
      if (mountAt(real, parseMountinfo(readFileSync(`/proc/${pid}/mountinfo`, "latin1")))?.device === device) return true;
    return false;
  } catch {
    return null;
  }
}

/** Whether mounts in the directory propagate to any other mount namespace. */
function isShared(directory: string): boolean {
  const lines = readFileSync("/proc/self/mountinfo", "latin1").split("\n");
  const shared = parseMountinfo(lines.filter((line) => / shared:\d+ /.test(line)).join("\n"));
  return mountOf(directory, shared)?.mountpoint === mountOf(directory)?.mountpoint;
}

/** @throws StatusError unless the kubelet has the same mount at `path` as the plugin */
export function requireSeen(path: KubeletPath): void {
  const { given, real, callerPid } = path;
  const mount = mountAt(real);
  if (mount === null) throw new StatusError(Code.aborted, `${given} was unmounted meanwhile`);
  const isSeen = callerPid === null ? null : isSeenBy(callerPid, given, mount);
  if (!(isSeen ?? isShared(dirname(real)))) throw unseen(path, "the kubelet does not see the plugin's mount");
}
