/** The target of the commands that act on one file or directory, which need not exist. */

import { lstatSync } from "node:fs";
import { listVerified } from "#client/admin/namespace-table.ts";
import type { Snapshot } from "#client/admin/snapshots.ts";
import { type ToolClientOptions, toolConfig } from "#client/assembly/open-tool-client.ts";
import { type Name, RESERVED_NAME } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { traceLinks } from "#client/sync/follow-links.ts";
import { endsInSlash, formatLocation } from "#client/sync/location.ts";
import { openNamespaces } from "#client/sync/open-locations.ts";
import { typeAt } from "#client/sync/restore.ts";
import { nameOf } from "#client/sync/tree.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { createLogger } from "#common/log.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { dirname, pathBytes } from "#common/protocol/codec/path-text.ts";
import { MIB } from "#common/protocol/limits.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import { datasetPath, type LocatedPath, locate, mountedPath } from "../shared/mounts/mounted-path.ts";
import { requireUnmovedSubdir } from "../shared/mounts/unmoved-subdir.ts";
import type { SnapshotOptions } from "./options.ts";
import { findSnapshot, type Target, type Where, withTarget } from "./target.ts";

/** These commands transfer no chunks, and buffer only the content of small files. */
const MEMORY_BYTES = 128 * MIB;

export interface TreeTarget extends Target {
  /** The namespace's current name. */
  readonly namespace: string;
  /** The snapshots that the command names. */
  readonly snapshots: readonly Snapshot[];
  /** The path from the namespace's root, without symbolic links above its last name. */
  readonly path: readonly Name[];
  /** The argument names a symbolic link, and `path` is its target. */
  readonly isLinkTarget: boolean;
  /** The path, for messages. */
  readonly shown: string;
  /** The path's place in its mount, or null without a mount. */
  readonly located: LocatedPath | null;
  /** The options for a further client. They include the keys. */
  readonly tool: ToolClientOptions;
}

/** Symbolic links are resolved in the live tree, and a final one only before a slash. @throws as withTarget */
export async function withTreeTarget<T>(
  where: Where,
  names: readonly string[],
  options: SnapshotOptions,
  work: (target: TreeTarget) => Promise<T>,
): Promise<T> {
  const located = typeof where === "string" ? (locate(where) ?? mountedPath(where)) : null;
  if (located !== null) requireUnmovedSubdir(located.mount, "to use its snapshots");
  return await withTarget(located === null ? where : nearestDirectory(located.path), options, async (target) => {
    const { mount, credentials, connection } = target;
    const inMount = located === null ? [] : nameOf(datasetPath(located)).split("/").filter(Boolean);
    const [path, shown] =
      typeof where === "string" ? [inMount.slice(mount?.hasDirectories === true ? 1 : 0), where] : [where.path, formatLocation(where)];
    if (mount?.isInSnapshots === true || path[0] === RESERVED_NAME) throw reservedError(shown);
    const snapshots = await Promise.all(names.map((name) => findSnapshot(target, name)));
    const namespace = await currentName(target);
    const tool = {
      dataAddresses: parseAddresses(connection.dataAddr) ?? [],
      credentials: { ...credentials, kek: new Uint8Array(credentials.kek) },
      log: createLogger("fatal"),
      memoryBytes: MEMORY_BYTES,
    };
    const hasSlash = typeof where === "string" ? endsInSlash(where) : where.hasSlash === true;
    // The kernel has followed the links of a mounted path already, unless they dangle.
    const last = typeof where === "string" && hasSlash ? locate(where.replace(/(?<=.)(?:\/\.?)+$/, "")) : located;
    const given = { ...target, namespace, snapshots, path, isLinkTarget: last?.path !== located?.path, shown, located, tool };
    try {
      return await work(path.length === 0 || mount?.isSnapshot === true ? given : await withLinksResolved(given, hasSlash));
    } finally {
      tool.credentials.kek.fill(0);
    }
  });
}

function reservedError(shown: string): CommandError {
  return usageError(`${shown}: ${RESERVED_NAME} is not part of a snapshot; give the path in the live tree`);
}

async function currentName({ node, credentials: { kek, grant }, ns }: Target): Promise<string> {
  if (grant !== undefined) return grant.namespaces.find((entry) => entry.ns === ns)?.name ?? ns;
  return calledNow((await listVerified(node, kek)).renamed, ns);
}

async function withLinksResolved(target: TreeTarget, hasSlash: boolean): Promise<TreeTarget> {
  const { tool, namespace, snapshots, shown } = target;
  const given = { namespace, snapshot: null, path: target.path };
  // A client overwrites its KEK.
  const credentials = { ...tool.credentials, kek: new Uint8Array(tool.credentials.kek) };
  const job = { ...tool, credentials, config: { ...toolConfig(tool), readOnly: true }, createsRoots: false };
  await using namespaces = await openNamespaces({ ...job, stop: new AbortController().signal }, [given]);
  const own = await traceLinks(namespaces, given, false);
  const follows = hasSlash && own.type === FileType.SYMLINK;
  const { location, type } = follows ? await traceLinks(namespaces, given, true) : own;
  if (location.path[0] === RESERVED_NAME) throw reservedError(shown);
  if (hasSlash && type !== FileType.DIRECTORY) {
    // A snapshot from before the namespace's first use has not even a root.
    const used = snapshots.filter(({ inodes }) => inodes > 0);
    const types = [type, ...(await Promise.all(used.map(({ name }) => typeAt(namespaces, { ...location, snapshot: name }))))];
    if (!types.includes(FileType.DIRECTORY) && types.some((one) => one !== null))
      throw new CommandError(ExitStatus.failure, `${shown}: not a directory; for the file or symbolic link itself, omit the final slash`);
  }
  return { ...target, path: location.path, isLinkTarget: target.isLinkTarget || follows };
}

function nearestDirectory(path: string): string {
  try {
    if (lstatSync(pathBytes(path)).isDirectory()) return path;
  } catch (error) {
    // mountedPlace reports any other error.
    if (!["ENOENT", "ENOTDIR"].includes((error as NodeJS.ErrnoException).code ?? "")) return path;
  }
  return nearestDirectory(dirname(path));
}
