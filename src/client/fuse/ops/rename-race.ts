/**
 * rename(2) resolves its source and then its target, and returns 0 without a request if both are one inode (vfs_rename() in fs/namei.c).
 * If another mount makes the same rename in between, both would succeed.
 *
 * So a lookup gets a placeholder if its thread may be holding the same inode under an outdated name. The placeholder has the inode's
 * attributes and another node id. The kernel then sends the rename, and the node decides. The placeholder is never cached under a name. If the
 * call was no rename after all, its next request fails with ESTALE, and the kernel looks the name up again.
 *
 * Threads without a pid cannot be told apart, so the source may be any outdated name whose directory has stayed locked since. Nor can their
 * attempts, so none of them gets a placeholder just after an ESTALE.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { FsError, isStale } from "#client/fs/posix/errno.ts";
import { type Attr, type Name, type Place, UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { pathCallOf } from "#common/process/system/current-syscall.ts";
import { type LastEntry, WAKE_UP_MS } from "../invalidate/last-entries.ts";
import { PLACEHOLDER_GENERATION } from "../wire/node-ids.ts";
import type { OperationContext } from "./operation-context.ts";

/** Limit on the names of one inode that a lookup checks. Only a file with many hard links has more. */
const UNSEEN_SOURCES_MAX = 8;

/** "probing": the kernel must ask for the placeholder's attributes, so that no call enters it, or opens it as a FIFO. */
export type Placeholder = "silent" | "probing";

/** Resolves to the placeholder that a lookup must get instead of `attr`, or to null. It returns null at once in the usual case. */
export function placeholderFor(
  context: OperationContext,
  pid: number,
  askedAtMs: number,
  directory: number,
  name: Name,
  attr: Attr,
): Promise<Placeholder | null> | null {
  if (name === "." || name === "..") return null;
  if (pid === UNSEEN_PID) return forUnseenThread(context, askedAtMs, directory, name, attr);
  const { lastEntries, expiries } = context.names;
  // The source came from the thread's previous lookup, or from a cached dentry. That cannot expire while the rename has its directory.
  const last = lastEntries.of(pid);
  // The other mount's rename can also come between two lookups of the target.
  const source = last?.ino === attr.ino ? last : lastEntries.beforeName(pid, directory, name);
  const previous = source?.ino === attr.ino && lastEntries.mayBeSource(source) ? source : null;
  const isSameName = previous?.directory === directory && previous.name === name;
  // The kernel repeats a lookup whose result differs from its dentry. If the placeholder was the source's, the target must not get it too.
  if (previous?.kind === "placeholder") return isSameName ? decide(context, pid, attr, true) : null;
  if (expiries.hasOtherName(attr.ino, directory, name)) return decide(context, pid, attr, previous !== null && !isSameName);
  return previous === null || isSameName ? null : unlessHardLink(context, pid, attr, previous);
}

function forUnseenThread(
  context: OperationContext,
  askedAtMs: number,
  directory: number,
  name: Name,
  attr: Attr,
): Promise<Placeholder | null> | null {
  const { names } = context;
  const isOther = (place: Place): boolean => place.directory !== directory || place.name !== name;
  const uncached = names.unseenLookups.sourcesOf(attr.ino, askedAtMs).filter(isOther);
  const cached = names.expiries.hasOtherName(attr.ino, directory, name) ? names.expiries.namesOf(attr.ino).filter(isOther) : [];
  const sources: Place[] = [...uncached, ...cached].slice(0, UNSEEN_SOURCES_MAX);
  // If the placeholder was the source's, the target must not get it too.
  if (sources.length === 0 || uncached[0]?.isPlaceholder === true || askedAtMs < names.retrying.unseenAtMs + WAKE_UP_MS) return null;
  const mayBeSource = async (place: Place): Promise<boolean> => {
    if (hasLinks(attr) && (await stillExists(context, place, attr.ino))) return false;
    // Most lookups hold their own directory's lock, so only that of another one tells anything.
    return place.directory === directory || (await names.mayBeLockedBy(place, askedAtMs));
  };
  const placeholder = (attr.mode & FileType.MASK) === FileType.REGULAR ? "silent" : "probing";
  return Promise.all(sources.map(mayBeSource)).then((found) => {
    for (const entry of uncached) entry.waitedMs = Math.max(entry.waitedMs, performance.now() - askedAtMs);
    return found.includes(true) ? placeholder : null;
  });
}

function hasLinks({ nlink, mode }: Attr): boolean {
  return nlink > 1 && (mode & FileType.MASK) !== FileType.DIRECTORY;
}

async function unlessHardLink(context: OperationContext, pid: number, attr: Attr, other: LastEntry): Promise<Placeholder | null> {
  // A recall that has arrived takes effect only then (fs/inodes/lease-recall.ts).
  await nextTurn();
  if (context.vfs.holdsName?.(other.directory, other.name, attr.ino) !== false) return null;
  const placeholder = await decide(context, pid, attr, true);
  return placeholder !== null && hasLinks(attr) && (await stillExists(context, other, attr.ino)) ? null : placeholder;
}

/** Asks the node about an entry that no lease covers. */
async function stillExists({ vfs }: OperationContext, { directory, name }: Place, ino: number): Promise<boolean> {
  try {
    return (await vfs.lookup(directory, name))?.ino === ino;
  } catch (error) {
    if (isStale(error)) return false;
    throw error;
  }
}

/** `followsLookup`: the thread has just found the same inode, which happens in no other call's second attempt. */
async function decide({ names }: OperationContext, pid: number, attr: Attr, followsLookup: boolean): Promise<Placeholder | null> {
  const call = await pathCallOf(pid);
  if (call !== "rename" && call !== "unknown") return null;
  const type = attr.mode & FileType.MASK;
  // Even a rename makes requests about the directories on its paths. A call may fail with ESTALE only once.
  const mayBeUsed = type === FileType.DIRECTORY || call === "unknown";
  if (mayBeUsed && !followsLookup && !names.retrying.isFirstAttempt(pid)) return null;
  return type !== FileType.REGULAR && call === "unknown" ? "probing" : "silent";
}

/** Fails a request about a placeholder. @throws FsError ESTALE */
export function refusePlaceholder({ request, replies, names }: OperationContext): void {
  // A process of an earlier release may have given this generation to a file.
  if (request.generation !== PLACEHOLDER_GENERATION || replies.settings.nodeIds.generation(request.ino) === PLACEHOLDER_GENERATION) return;
  names.lastEntries.forget(request.pid);
  throw new FsError("ESTALE");
}
