/**
 * Updates the atime of files that applications read, at most once a day for each file.
 *
 * The page cache and passthrough serve reads without a request, so an open counts as the read. Uses are buffered, and committed in the
 * background, hundreds in one delta. The node sends the new records to the other mounts, which keep their leases and cached pages.
 * A failure is never reported: the file's next use tries again.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { Serial } from "#common/async/serial.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import { COMMIT_ITEMS_MAX } from "#common/protocol/limits.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { isLater, now, type Timestamp } from "../posix/clock.ts";
import { InodeFlag } from "../posix/vfs.ts";
import { type InodeAttributes, isSameExceptAtime } from "../records/inode-record.ts";
import type { Change } from "../shard/change.ts";
import type { FileRef, VersionedAttributes } from "../shard/loaded.ts";
import type { Inode } from "./inode.ts";
import { inodePut } from "./inode-change.ts";
import type { NamespaceCache } from "./namespace.ts";
import { RecentInodes } from "./recent-inodes.ts";

/** An atime is replaced once it is this old, as with Linux's relatime. */
const DAY_SECONDS = 86_400;
/** Uses are sent after a pause of one to two of these. The spread keeps the mounts of one job from sending the same files at once. */
const PAUSE_MS = 700;
/** A mount that keeps reading sends its uses at this interval. */
const INTERVAL_MS = 30_000;
/** Rounds that may follow each other sooner than INTERVAL_MS. Without this limit, a slow reader would take a commit for each file. */
const BURST_ROUNDS = 8;
/** This many uses are sent without a pause. */
const ROUND_USES = 16_384;
/** Further uses are dropped, as in an outage. One takes about 150 bytes. */
const BUFFERED_USES_MAX = 262_144;
/** Each file takes a check and a put. */
const DELTA_FILES = COMMIT_ITEMS_MAX / 2;
/** A use is dropped after this many conflicts or errors. */
const ATTEMPTS_MAX = 4;
/** A flush of the whole mount waits this long at most, because no data depends on it. */
const FLUSH_TIMEOUT_MS = 2_000;
/** A mount that keeps no access times checks for a remount at most this often. */
const RECHECK_MS = 1_000;

interface Use extends FileRef {
  readonly time: Timestamp;
  /** The file's atime at the time of the use. */
  readonly formerSec: number;
  attempts: number;
}

/** A use, the version that it replaces, and the new attributes. */
interface Update extends VersionedAttributes {
  readonly use: Use;
}

function isDue({ atimeSec, flags, nlink }: InodeAttributes, nowSec: number): boolean {
  return nowSec - atimeSec >= DAY_SECONDS && (flags & InodeFlag.NOATIME) === 0 && nlink > 0;
}

/** Whether the use still applies. It does not if another mount has set the atime since. */
function appliesTo(use: Use, stored: InodeAttributes): boolean {
  const wasSet = stored.atimeSec !== use.formerSec && isLater(stored.ctimeSec, stored.ctimeNsec, use.time.sec, use.time.nsec);
  return stored.fileId === use.fileId && isDue(stored, use.time.sec) && !wasSet;
}

/** Handles the recall for another mount's access times. `records` has the new record of each inode. */
export async function recallAtimes(namespace: NamespaceCache, numbers: readonly number[], records: readonly StoredRecord[]): Promise<void> {
  // Let the responses that arrived before the recall be processed first, because they are older.
  await nextTurn();
  await absorbAtimes(
    namespace,
    new Map(numbers.map((number, i) => [number, namespace.shard.decryptAttributes(number, records[i] ?? null)])),
  );
}

/** Updates the cached inodes that differ only in their atime. Any other is invalidated, because the node cannot see what a delta changes. */
async function absorbAtimes(namespace: NamespaceCache, records: ReadonlyMap<number, VersionedAttributes | null>): Promise<void> {
  const uncached: number[] = [];
  const changed: number[] = [];
  const waits: (Promise<void> | undefined)[] = [];
  for (const [number, record] of records) {
    if (namespace.shard.staged?.has(number) === true) continue;
    const inode = namespace.peek(number);
    if (inode === undefined || inode.isStale) uncached.push(number);
    else if (record !== null && inode.version >= record.version) continue;
    else if (record === null || !isSameExceptAtime(inode.stored, record.attributes)) changed.push(number);
    else {
      inode.replaceAtime(record);
      waits.push(namespace.kernel?.invalidateAttributes(inode.ino).catch(discard));
    }
  }
  // A response that is still in flight may have the former atime.
  if (uncached.length > 0) namespace.shard.recalled(uncached);
  await Promise.all([...waits, changed.length > 0 && namespace.leases.recall(changed)]);
}

export class AccessTimes {
  readonly #namespace: NamespaceCache;
  readonly #isEnabled: () => boolean;
  readonly #uses = new Map<number, Use>();
  /** A dataset keeps showing the atime of its staging, so its files that are up to date are remembered here. */
  readonly #staged = new RecentInodes(DAY_SECONDS * 1_000);
  readonly #rounds = new Serial();
  #timer: Timer | null = null;
  #firstUseMs = 0;
  #lastUseMs = 0;
  #pauseMs = PAUSE_MS;
  #nextRoundMs = Number.NEGATIVE_INFINITY;
  #disabledUntilMs = 0;
  #isStopped = false;

  /** `isEnabled` tells whether the mount keeps access times at present. */
  constructor(namespace: NamespaceCache, isEnabled: () => boolean) {
    this.#namespace = namespace;
    this.#isEnabled = isEnabled;
  }

  /** Records that an application reads the file. */
  noteUse(inode: Inode): void {
    const { number, fileId, stored } = inode;
    if (!isDue(stored, Date.now() / 1_000) || inode.pending?.atime !== undefined) return;
    if (this.#uses.has(number) || this.#uses.size >= BUFFERED_USES_MAX || !this.#acceptsUses()) return;
    if (this.#namespace.isStaged(inode) && this.#staged.has(number)) return;
    this.#uses.set(number, { number, fileId, time: now(), formerSec: stored.atimeSec, attempts: 0 });
    this.#lastUseMs = performance.now();
    this.#schedule();
  }

  #acceptsUses(): boolean {
    if (this.#isStopped || performance.now() < this.#disabledUntilMs) return false;
    if (this.#uses.size > 0 || this.#isEnabled()) return true;
    this.#disabledUntilMs = performance.now() + RECHECK_MS;
    return false;
  }

  /** Call it before an application sets the file's atime. That value must stay, as for tar --atime-preserve. */
  forgetUse({ number }: Inode): void {
    this.#uses.delete(number);
  }

  /** Sends the buffered uses now, if the node is reachable. Never rejects. */
  async flush(): Promise<void> {
    const sendAll = async (): Promise<void> => {
      for (let rounds = 0; rounds < ATTEMPTS_MAX && this.#uses.size > 0; rounds++) await this.#rounds.run(() => this.#send());
    };
    if (this.#uses.size > 0) await withTimeout(sendAll(), FLUSH_TIMEOUT_MS);
  }

  /** Drops the buffered uses, and accepts no more. */
  stop(): void {
    this.#isStopped = true;
    this.#uses.clear();
  }

  #schedule(): void {
    if (this.#timer !== null || this.#uses.size === 0) return;
    this.#firstUseMs = performance.now();
    this.#pauseMs = PAUSE_MS * (1 + Math.random());
    this.#timer = setTimeout(() => void this.#onTimer(), this.#pauseMs).unref();
  }

  async #onTimer(): Promise<void> {
    const nowMs = performance.now();
    const dueMs = Math.max(this.#nextRoundMs, Math.min(this.#lastUseMs + this.#pauseMs, this.#firstUseMs + INTERVAL_MS));
    if (nowMs < dueMs && this.#uses.size > 0 && this.#uses.size < ROUND_USES) {
      this.#timer = setTimeout(() => void this.#onTimer(), Math.min(dueMs - nowMs, this.#pauseMs)).unref();
      return;
    }
    if (await this.#rounds.run(() => this.#send()))
      this.#nextRoundMs = Math.max(this.#nextRoundMs, nowMs - BURST_ROUNDS * INTERVAL_MS) + INTERVAL_MS;
    this.#timer = null;
    this.#schedule();
  }

  /** Tries each buffered use once. Returns whether that took a commit. Never rejects. */
  async #send(): Promise<boolean> {
    let hasCommitted = false;
    for (const uses of Iterator.from([...this.#uses.values()]).chunks(DELTA_FILES)) {
      if (!this.#namespace.isConnected) break;
      try {
        const updates = await this.#updatesOf(uses);
        if (updates.length === 0) continue;
        hasCommitted = true;
        await this.#commit(updates);
      } catch (error) {
        discard(error);
        for (const use of uses) this.#countFailure(use);
      }
    }
    return hasCommitted;
  }

  /** Returns the uses that can be committed now, and ends those that need no commit. */
  async #updatesOf(uses: readonly Use[]): Promise<Update[]> {
    const namespace = this.#namespace;
    const cachedOf = (use: Use): Inode | undefined => {
      const inode = namespace.peek(use.number);
      if (inode === undefined || !namespace.isCurrent(inode) || inode.isStale || namespace.isStaged(inode)) return undefined;
      // The record that has caused a conflict may not have arrived yet.
      return use.attempts > 0 && appliesTo(use, inode.stored) ? undefined : inode;
    };
    const uncached = uses.filter((use) => cachedOf(use) === undefined).map(({ number }) => number);
    const fetched = uncached.length === 0 ? null : await namespace.shard.attributesOnNode(uncached);
    const updates: Update[] = [];
    for (const use of uses) {
      const { number } = use;
      // A change of this mount is under way, and would conflict.
      if (this.#uses.get(number) !== use || namespace.shard.isUnsent(number) || namespace.peek(number)?.isLocked === true) continue;
      const inode = cachedOf(use);
      const known = inode === undefined ? fetched?.get(number) : { version: inode.version, attributes: inode.stored };
      if (known === undefined) continue;
      if (known === null || !appliesTo(use, known.attributes)) this.#finish(use);
      else updates.push({ use, ...known, attributes: { ...known.attributes, atimeSec: use.time.sec, atimeNsec: use.time.nsec } });
    }
    return updates;
  }

  async #commit(updates: readonly Update[]): Promise<void> {
    const checks: Change["checks"] = updates.map(({ use, version }) => ({ kind: "version", key: inodeKey(use.number), version }));
    const puts = updates.map(({ use, attributes }) => inodePut(use.number, attributes));
    const result = await this.#namespace.shard.commitAccessTimes({ checks, puts });
    if (!result.ok) {
      const failed = new Set(result.failed);
      for (const [i, { use }] of updates.entries()) if (failed.has(checks[i] as Change["checks"][number])) this.#countFailure(use);
      return;
    }
    for (const { use } of updates) this.#finish(use);
    await absorbAtimes(this.#namespace, new Map(updates.map(({ use, attributes }) => [use.number, { version: result.seq, attributes }])));
  }

  #finish(use: Use): void {
    if (this.#uses.get(use.number) === use) this.#uses.delete(use.number);
    if (this.#namespace.shard.staged?.has(use.number) === true) this.#staged.add(use.number);
  }

  #countFailure(use: Use): void {
    if (++use.attempts >= ATTEMPTS_MAX && this.#uses.get(use.number) === use) this.#uses.delete(use.number);
  }
}
