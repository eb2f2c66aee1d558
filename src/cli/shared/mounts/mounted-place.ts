/** Maps a path in a kiseki mount to its node, tenant, namespaces and inode, using the mount table and the mount process. */

import { mkdir } from "node:fs/promises";
import { ControlClient } from "#client/control/client.ts";
import { NAMESPACE_SPAN } from "#client/fs/inodes/namespace.ts";
import { SNAPSHOT_INDEX_MIN } from "#client/fs/snapshots/snapshot-directories.ts";
import type { GivenOption } from "#common/config/mount-options.ts";
import { parseMountSpec } from "#common/config/mount-spec.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import type { Address } from "#common/protocol/address.ts";
import { join } from "#common/protocol/codec/path-text.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { findMount, sourceOfMount } from "./find-mount.ts";
import { datasetPath, locate, mountedPath, mountedPathIn } from "./mounted-path.ts";

export interface MountedPlace {
  readonly mountpoint: string;
  readonly dataAddresses: readonly Address[];
  readonly tenant: string;
  /** The original names of the namespaces that contain the path or lie below it; null: all of the tenant's. */
  readonly namespaces: readonly string[] | null;
  /** The inode that the path names; null: all of these namespaces. */
  readonly top: number | null;
  /** The path is in .kiseki/snapshots of a live mount. The other fields describe the live namespace. */
  readonly isInSnapshots: boolean;
  /** The mount shows each namespace as a directory. */
  readonly hasDirectories: boolean;
  /** The directory at the mountpoint. */
  readonly subdir: string;
  /** The mount's credentials file, where it is known. */
  readonly credentials: string | null;
}

/** `text` is a mountpoint or lies in one; `inside`, if given, narrows it. @throws CommandError */
export async function mountedPlace(text: string, inside?: string): Promise<MountedPlace> {
  const first = locate(text, { follow: true }) ?? mountedPath(text);
  // The root needs no reply from the mount, whose process may have exited.
  const whole = inside === undefined && datasetPath(first) === "/";
  const found = whole ? null : inside === undefined ? mountedPath(first.path) : mountedPathIn(first, inside);
  const { mount: entry } = found ?? first;
  const treePath = datasetPath(found ?? first);
  const { mountpoint } = entry;
  const options = new Map(specOf(entry).map(({ name, text }) => [name, text]));
  const runtime = findMount(mountpoint);
  const named = options.get("namespace") ?? "default";
  const hasDirectories = named === "all" || named.includes(",");
  // After a rename, the name in the mount table may belong to another namespace.
  const shown = await askShown(runtime?.control ?? null);
  const all = named === "all" ? null : (shown?.map(({ ns }) => ns) ?? named.split(","));
  const [, directory = ""] = treePath.split("/");
  const top = found === null || treePath === "/" ? ROOT_INO : found.stat.ino % NAMESPACE_SPAN;
  return {
    mountpoint,
    dataAddresses: parseAddresses(options.get("data_addr") ?? "") ?? [],
    tenant: options.get("tenant") ?? "",
    namespaces: hasDirectories && directory !== "" ? [shown?.find(({ name }) => name === directory)?.ns ?? directory] : all,
    top: top === ROOT_INO ? null : top,
    isInSnapshots: found !== null && found.stat.ino >= SNAPSHOT_INDEX_MIN * NAMESPACE_SPAN,
    hasDirectories,
    subdir: runtime?.subdir ?? "/",
    credentials: runtime?.credentials ?? null,
  };
}

/** @throws CommandError */
function specOf(mount: MountEntry): GivenOption[] {
  const source = sourceOfMount(mount);
  try {
    return parseMountSpec(source);
  } catch {
    const why = "its fsname hides the storage node, and its process has ended or belongs to another user; run this on a mount of your own";
    throw new CommandError(ExitStatus.failure, `${mount.mountpoint}: ${why}`);
  }
}

/** The original and current names of the mount's namespaces, or null if the mount does not respond. */
async function askShown(control: string | null): Promise<{ ns: string; name: string }[] | null> {
  if (control === null) return null;
  const activity = await new ControlClient(control).activity().catch(() => null);
  return activity?.firstNames.map((ns, i) => ({ ns, name: activity.namespaces[i] ?? ns })) ?? null;
}

/** Maps a path from a namespace's root into the mount. null: it lies outside the mounted subdirectory. */
export function pathInMount({ mountpoint, hasDirectories, subdir }: MountedPlace, namespace: string, path: string): string | null {
  const whole = join("/", hasDirectories ? namespace : "", path);
  return `${whole}/`.startsWith(join(subdir, "/")) ? join(mountpoint, whole.slice(subdir.length)) : null;
}

/** Creates a directory with mode 0700 in a namespace's root, unless it exists or the mount does not show that root. */
export async function createDirectoryAt(place: MountedPlace, namespace: string, name: string): Promise<void> {
  const path = pathInMount(place, namespace, name);
  if (path !== null) await mkdir(path, { recursive: true, mode: 0o700 });
}
