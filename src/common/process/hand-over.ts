/** A storage node often runs as a user of its own, and cannot open the files that root's commands create for it. */
import { closeSync, constants, fchownSync, fstatSync, lstatSync, mkdirSync, openSync, statSync } from "node:fs";
import { dirname } from "node:path";
import { unlessMissing } from "#common/or-default.ts";
import { readDirectory } from "#ffi/libc/read-directory.ts";
import { syncPath } from "./replace-file.ts";

const { O_NOFOLLOW, O_NONBLOCK, O_RDONLY } = constants;
const CHUNK_NAME = /^[0-9a-f]{64}(-\d+)?$/;

export interface Owner {
  readonly uid: number;
  readonly gid: number;
}

/** The owner of `path`, if this process is root and that is another user. */
export function otherOwnerOf(path: string): Owner | null {
  const stats = statSync(path, { throwIfNoEntry: false });
  return process.geteuid?.() === 0 && stats !== undefined && stats.uid !== 0 ? stats : null;
}

/** "metadata" leaves chunks out, which may be millions. */
export type Scope = "all" | "metadata";

/**
 * Gives root's files and directories at and below `path` to `owner`. That user may change the tree meanwhile, and must gain no other file of
 * root's. So the walk goes by descriptors, follows no symbolic link, and skips hard links. @throws system errors
 */
export function handOver(path: string, owner: Owner | null, scope: Scope): void {
  if (owner === null) return;
  const seen = lstatSync(path, { throwIfNoEntry: false });
  if (seen === undefined || !(seen.isDirectory() || (seen.isFile() && seen.uid === 0))) return;
  const fd = openUnlessGone(path);
  if (fd === null) return;
  using _fd = { [Symbol.dispose]: () => closeSync(fd) };
  const stats = fstatSync(fd);
  if (stats.uid === 0 && (stats.isDirectory() || (stats.isFile() && stats.nlink === 1))) fchownSync(fd, owner.uid, owner.gid);
  if (!stats.isDirectory()) return;
  for (const { name, type } of readDirectory(`/proc/self/fd/${fd}`)) {
    const isSkipped = name === "lost+found" || (scope === "metadata" && type === "file" && CHUNK_NAME.test(name));
    if (!isSkipped) handOver(`/proc/self/fd/${fd}/${name}`, owner, scope);
  }
}

function openUnlessGone(path: string): number | null {
  return unlessMissing(() => openSync(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK));
}

/** Creates a private directory and its missing parents, durably. @throws system errors */
export function createFor(directory: string, owner: Owner | null): void {
  const first = mkdirSync(directory, { recursive: true, mode: 0o700 });
  if (first === undefined) return;
  handOver(first, owner, "all");
  for (let created = directory; created.length >= first.length; created = dirname(created)) syncPath(dirname(created));
}

/** Gives root's files in a data directory to its owner. Call it before a long step too, because a command may be killed there. */
export function restoreOwner(dataDir: string, scope: Scope = "metadata"): void {
  handOver(`${dataDir}/.`, otherOwnerOf(dataDir), scope);
}

/** Calls restoreOwner when disposed. Dispose of it after the directory's databases are closed. */
export function keepingOwner(dataDir: string, scope?: Scope): Disposable {
  return { [Symbol.dispose]: () => restoreOwner(dataDir, scope) };
}
