/** Opens the two arguments of `kiseki sync`, each a local path or a location. */

import { lstatSync, realpathSync, statSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { Errno } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { basename, dirname, pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import { reasonOf } from "./failures.ts";
import { followLinks, traceLinks } from "./follow-links.ts";
import { openLocalDirectory } from "./local-tree.ts";
import { formatLocation, type GivenLocation, isLocation, parentOf, parseGivenLocation } from "./location.ts";
import type { OpenNamespaces } from "./open-locations.ts";
import { type Directory, errnoOf, nameOf, PRIVATE_DIRECTORY } from "./tree.ts";

/** A local path is in the encoding of path-text.ts. */
export type Endpoint = string | GivenLocation;

/** @throws CommandError */
export function parseEndpoint(text: string): Endpoint {
  if (isLocation(text)) return parseGivenLocation(text);
  if (text === "") throw new CommandError(ExitStatus.usage, "a path is empty; is a variable unset?");
  if (text === "-")
    throw new CommandError(ExitStatus.usage, "-: a tree cannot be standard input or output; use kiseki cat, or write ./- for that name");
  if (/^[a-z][\w+.-]*:\/\//i.test(text))
    throw new CommandError(ExitStatus.usage, `${text}: expected a local path or kiseki://; for S3 and other clouds, use rclone on a mount`);
  // The remote paths of rsync and rclone must not become local directories.
  if (/^[\w.@-]+:/.test(text) && !exists(text.replace(/\/.*/s, "")))
    throw new CommandError(ExitStatus.usage, `${text}: other hosts cannot be reached; for a local path with a colon, write ./${text}`);
  return text;
}

export function formatEndpoint(endpoint: Endpoint): string {
  return typeof endpoint === "string" ? endpoint : formatLocation(endpoint);
}

export interface OpenSource {
  readonly directory: Directory;
  /** The endpoint of `directory`. */
  readonly endpoint: Endpoint;
  /** The source is this entry of the directory. */
  readonly only?: Name;
}

/** `namespaces` may be null for a local path, here and below. @throws CommandError, FsError */
export async function openSource(source: Endpoint, namespaces: OpenNamespaces | null): Promise<OpenSource> {
  if (typeof source === "string") {
    return await locally(source, async () => {
      // A dangling link is an error: it usually leads to a filesystem that is not mounted.
      if (statSync(pathBytes(source)).isDirectory())
        return { directory: await openLocalDirectory(pathBytes(source), false), endpoint: source };
      const parent = dirname(source);
      return { directory: await openLocalDirectory(pathBytes(parent), false), endpoint: parent, only: nameOf(basename(source)) };
    });
  }
  const open = namespaces as OpenNamespaces;
  if (source.path.length === 0 && source.snapshot === null && !(await open.hasRoot(source)))
    return { directory: open.emptyDirectory(source), endpoint: source };
  const { location, type } = await followLinks(open, source, true);
  if (type === FileType.DIRECTORY) return { directory: await open.directory(location), endpoint: source };
  const parent = await followLinks(open, parentOf(source), true);
  return { directory: await open.directory(parent.location), endpoint: parentOf(source), only: source.path.at(-1) as Name };
}

/**
 * Creates the destination with its parents. In a dry run, null stands for a missing one. `isPrivate`: it is to get the source's mode, which
 * may hide the files in it.
 * @throws CommandError, FsError
 */
export async function openDestination(
  destination: Endpoint,
  namespaces: OpenNamespaces | null,
  { isDryRun, isPrivate }: { readonly isDryRun: boolean; readonly isPrivate: boolean },
): Promise<Directory | null> {
  if (typeof destination === "string") {
    return await locally(destination, async () => {
      const path = pathBytes(destination);
      const isMissing = lstatSync(path, { throwIfNoEntry: false }) === undefined;
      if (isMissing && isDryRun) return null;
      // In a kiseki mount, this waits until our own client has returned its lease, so it must not block.
      if (isMissing && isPrivate) await mkdir(pathBytes(dirname(destination)), { recursive: true });
      if (isMissing) await mkdir(path, { recursive: true, mode: isPrivate ? PRIVATE_DIRECTORY : undefined });
      return await openLocalDirectory(path, !isDryRun);
    });
  }
  const open = namespaces as OpenNamespaces;
  open.requireWritable(destination);
  const { location, type, lacks } = await traceLinks(open, destination, true);
  if (lacks === "target" || lacks === "directory") {
    const why = lacks === "target" ? "a symbolic link in it leads nowhere; create its target" : "not a directory";
    throw new CommandError(ExitStatus.failure, `${formatLocation(destination)}: ${why}`);
  }
  open.requireWritable(location);
  if (!isDryRun) return await open.createDirectory(location, isPrivate ? PRIVATE_DIRECTORY : undefined);
  return type === null ? null : await open.directory(location);
}

/** The endpoint without symbolic links. If it does not exist, its nearest ancestor that does; null in an unused namespace. */
export async function nearestExisting(endpoint: Endpoint, namespaces: OpenNamespaces | null): Promise<Endpoint | null> {
  if (typeof endpoint === "string") {
    if (!exists(endpoint)) return await nearestExisting(dirname(endpoint), namespaces);
    return await locally(endpoint, () => pathText(realpathSync(pathBytes(endpoint), "buffer")));
  }
  const { location, type } = await traceLinks(namespaces as OpenNamespaces, endpoint, true);
  if (type !== null) return location;
  return location.path.length === 0 ? null : await nearestExisting(parentOf(location), namespaces);
}

async function locally<T>(path: string, work: () => MaybePromise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw errnoOf(error) === 0 ? error : new CommandError(ExitStatus.failure, `${path}: ${reasonOf(error)}`, { cause: error });
  }
}

function exists(path: string): boolean {
  try {
    return statSync(pathBytes(path)) !== undefined;
  } catch (error) {
    // Other failures are reported when it is opened.
    return path === dirname(path) || errnoOf(error) !== Errno.ENOENT;
  }
}
