/** Gives up a range for another mount: stops using it, flushes its writes, and invalidates its pages. No step needs a range. */
import type { RequestOf } from "#common/protocol/messages.ts";
import { type ByteRange, hull, RANGE_END } from "#common/protocol/model/byte-ranges.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FILE_MAX_BYTES } from "../posix/offsets.ts";
import { dirtyRanges } from "./dirty-ranges.ts";
import type { Flusher, RangeSession } from "./range-session.ts";
import type { SharedFile } from "./shared-file.ts";

/** A mount that keeps appending holds the file this long, so that contending mounts flush many lines at a time. */
const APPEND_TURN_MS = 10;
/** It has stopped after a pause of this length. */
const APPEND_PAUSE_MS = 1;
/** The wait for the second part of an append that the kernel has split. */
const SPLIT_APPEND_MS = 100;

interface RecallTools {
  readonly namespace: NamespaceCache;
  readonly session: RangeSession;
  readonly writer: Flusher;
}

/** Resolves to the range that was given up. */
export async function yieldRange(tools: RecallTools, file: SharedFile, recall: RequestOf<"rangeRecall">): Promise<ByteRange> {
  const { namespace, session, writer } = tools;
  const { after, purpose, range } = recall;
  if (file.request?.id === after) await file.request.done;
  // The call that waited for the range uses it first.
  await new Promise((resolve) => setImmediate(resolve));
  for (const endMs = performance.now() + SPLIT_APPEND_MS; isAppending(file) && performance.now() < endMs; )
    await Bun.sleep(APPEND_PAUSE_MS);
  const { inode } = file;
  const dirty = dirtyRanges(inode);
  const mustFlush = dirty.overlaps(range);
  const wanted = hull(range, recall.wanted);
  const yielded = mustFlush ? wanted : dirty.gapAround(range, wanted);
  if (purpose !== "flush") {
    file.held.yieldTo(yielded, purpose === "write");
    file.writes.recalled();
    if (purpose === "write") file.reads.recalled();
  }
  try {
    if (mustFlush) await writer.writeOut(namespace, inode, false);
    if (namespace.shard.isUnsent(inode.number)) await namespace.shard.flush();
  } catch {
    // The failure is reported to this mount's applications. Other mounts must not wait for ever, as for a full disk.
    session.doubt(inode, true);
  }
  if (purpose === "write")
    await namespace.kernel?.invalidateRange(inode.ino, yielded.start, yielded.end === RANGE_END ? FILE_MAX_BYTES : yielded.end);
  return yielded;
}

function isAppending({ inode, grantedMs, writtenMs }: SharedFile): boolean {
  if (inode.content.appendedFrom === null) return false;
  const nowMs = performance.now();
  if (inode.appendMayContinueAtMs !== null && nowMs - inode.appendMayContinueAtMs < SPLIT_APPEND_MS) return true;
  return nowMs - grantedMs < APPEND_TURN_MS && writtenMs !== null && nowMs - writtenMs < APPEND_PAUSE_MS;
}
