/**
 * Keeps the deleted files of one namespace while a mount may have them open, and frees them afterwards.
 *
 * A preserved file has all its records, and an orphan record of the node's own session. A mount that removes a file's last name writes that record and a link
 * count of 0; the node turns this into a plain deletion when no other mount can have the file open. It turns a plain deletion (the last close of the
 * deleting mount, the end of its session, a late batch) into an orphan record when another mount can.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB, ROOT_INO } from "#common/protocol/limits.ts";
import type { Check, Delta, Put } from "#common/protocol/messages.ts";
import {
  inodeOfKey,
  inodeOfOrphanKey,
  inodePrefix,
  isAttrKey,
  isInodePrefix,
  KEY_KIND_DENTRY,
  NODE_SESSION_ID,
  orphanKey,
  orphanPrefix,
  prefixEnd,
  regionPrefix,
} from "#common/protocol/model/record-keys.ts";
import type { CommitOutcome, CommitRequest, RangeResponse, Shard } from "#node/metadata/engine.ts";
import { incremented } from "#node/metadata/tables/reads.ts";
import type { NamespaceLeases } from "../leases/leases.ts";
import type { Session } from "../sessions/session.ts";
import type { Mounts } from "./mounts.ts";

/** Files freed by one delta, and orphan records read at a time. */
const FILES_AT_ONCE = 256;
/** Delay before another attempt when the shard has failed. */
const RETRY_MS = 5_000;
const UNLINKED_PREFIX = orphanPrefix(NODE_SESSION_ID);

export interface UnlinkedFilesOptions {
  readonly shard: Shard;
  readonly leases: NamespaceLeases<Session>;
  readonly mounts: Mounts;
  /** Commits a delta of the node itself. */
  readonly commit: (delta: Delta) => Promise<unknown>;
}

export class UnlinkedFiles {
  readonly #options: UnlinkedFilesOptions;
  readonly #preserved = new Set<number>();
  /** Preserved by the node's previous run, for sessions that are not known. */
  readonly #inherited = new Set<number>();
  /** Preserved files that may have no opener left. */
  readonly #candidates = new Set<number>();
  /** Deletions in flight. Each resolves when it is applied or refused. */
  readonly #deleting = new Map<number, Promise<void>>();
  /** Files whose last leases are being recalled, in order to free them. */
  #freeing: ReadonlySet<number> = new Set();
  #loading: Promise<void> | null = null;
  /** The work on the candidates, or null if there is none. */
  #running: Promise<void> | null = null;
  /** Delta ids of the node: above those of every earlier run. */
  #nextId = Date.now() * 1_000;
  readonly #pendingIds = new Set<number>();

  constructor(options: UnlinkedFilesOptions) {
    this.#options = options;
  }

  /** Returns false while the inode is being deleted or freed. */
  mayLease(ino: number): boolean {
    void this.#load();
    return !this.#deleting.has(ino) && !this.#freeing.has(ino);
  }

  /** A write-behind batch of such a file could arrive after it is freed, and a batch deletes files without asking. */
  forbidsExclusive(session: Session, ino: number): boolean {
    return this.#preserved.has(ino) || this.#options.leases.openers.isHeld(ino, session);
  }

  /** The session has these files open. Those that exist when this resolves stay until it releases them. */
  async hold(session: Session, inos: readonly number[]): Promise<void> {
    this.#options.leases.openers.hold(session, inos);
    await Promise.all(inos.map((ino) => this.#deleting.get(ino)));
  }

  get hasPreserved(): boolean {
    return this.#preserved.size > 0;
  }

  /** Deletes the files that a session has deleted while it had them open. Resolves to their number. @throws NodeError */
  async deleteOrphansOf(session: Uint8Array): Promise<number> {
    let count = 0;
    for await (const records of this.#orphanRecords(session)) {
      await this.#delete(
        records.map(({ key }) => key),
        records.map(({ record }) => record.link).filter((ino) => ino > ROOT_INO),
      );
      count += records.length;
    }
    return count;
  }

  /** The deleted files that stay only for silent sessions. `owners` are those of them that may have orphan records. @throws NodeError */
  async keptFor(isSilent: (session: Session) => boolean, owners: readonly Uint8Array[]): Promise<number[]> {
    const orphans = new Set<number>();
    for (const owner of owners)
      for await (const records of this.#orphanRecords(owner)) for (const { record } of records) orphans.add(record.link);
    await this.#load();
    return [...this.#onlyFor(isSilent, orphans)];
  }

  /** Frees the preserved files that only silent sessions may have open. Resolves to their number. */
  async freeKeptFor(isSilent: (session: Session) => boolean): Promise<number> {
    await this.#load();
    const { leases } = this.#options;
    const kept = this.#onlyFor(isSilent);
    if (kept.size === 0) return 0;
    for (const [session, inos] of leases.openers.among(kept)) {
      // The recall of a lease or a range would make the session an opener again.
      for (const ino of inos) {
        leases.ranges.release(session, ino);
        leases.release(session, ino);
      }
      leases.openers.forget(session, inos);
    }
    for (const ino of kept) this.#inherited.delete(ino);
    this.review(kept);
    await this.#running;
    return kept.size;
  }

  /** Those preserved files and `orphans` of silent sessions that a silent session may have open, and no other. */
  #onlyFor(isSilent: (session: Session) => boolean, orphans = new Set<number>()): Set<number> {
    const { leases, mounts } = this.#options;
    const deleted = this.#preserved.union(orphans);
    if (deleted.size === 0) return deleted;
    const [silent, live] = [new Set(orphans), new Set<number>()];
    for (const [session, inos] of leases.openers.among(deleted)) for (const ino of inos) (isSilent(session) ? silent : live).add(ino);
    const ofAbsent = mounts.absent.every(isSilent) ? silent : live;
    if (mounts.isAnyAbsent) for (const ino of this.#inherited) ofAbsent.add(ino);
    return silent.difference(live);
  }

  async *#orphanRecords(session: Uint8Array): AsyncGenerator<RangeResponse["records"]> {
    const prefix = orphanPrefix(session);
    for (let from = prefix; ;) {
      const { records, more } = await this.#options.shard.range(from, prefixEnd(prefix), FILES_AT_ONCE, MIB);
      const last = records.at(-1);
      if (last === undefined) return;
      yield records;
      if (!more) return;
      from = incremented(last.key);
    }
  }

  /** Deletes orphan records, and their inodes unless a mount may have them open. @throws NodeError */
  async #delete(keys: Uint8Array[], inos: readonly number[]): Promise<void> {
    const id = this.#nextId++;
    const [resolvedBelow = id] = this.#pendingIds.add(id);
    const nothing = { checks: [], puts: [], bumps: [], leases: [], durable: false, wantsExclusive: false, isBuffered: false };
    try {
      await this.#options.commit({ ...nothing, id, resolvedBelow, deletes: keys, deletePrefixes: inos.map(inodePrefix) });
    } finally {
      this.#pendingIds.delete(id);
    }
  }

  /** Shard.commit, except that no file is deleted which a session other than `by` may have open. */
  commit(by: Session | null, request: CommitRequest): Promise<CommitOutcome> {
    void this.#load();
    const { delta } = request;
    const unlinked = delta.puts.flatMap(({ key }) => (isUnlinkedKey(key) ? [inodeOfOrphanKey(key)] : []));
    const deleted = delta.deletePrefixes.filter(isInodePrefix).map(inodeOfKey);
    if (unlinked.length + deleted.length === 0) return this.#commitUnlessRelinked(request);
    return this.#commitDeletion(by, request, unlinked, deleted);
  }

  async #commitDeletion(by: Session | null, request: CommitRequest, unlinked: number[], deleted: number[]): Promise<CommitOutcome> {
    const { delta } = request;
    const inos = [...unlinked, ...deleted];
    const { promise, resolve } = Promise.withResolvers<void>();
    const settle = (): void => {
      for (const ino of inos) if (this.#deleting.get(ino) === promise) this.#deleting.delete(ino);
      resolve();
    };
    for (const ino of inos) this.#deleting.set(ino, promise);
    try {
      const preserved = new Set(unlinked.filter((ino) => this.#mayBeOpen(ino, by)));
      for (const ino of deleted) if (this.#mayBeOpen(ino, by) && (await this.#isFile(ino, delta))) preserved.add(ino);
      const onApplied = (isReplay: boolean): void => {
        request.onApplied?.(isReplay);
        settle();
        if (by !== null) for (const ino of unlinked) this.#options.leases.release(by, ino);
        for (const ino of preserved) this.#preserved.add(ino);
        this.review(preserved);
      };
      return await this.#commitUnlessRelinked({ ...request, delta: rewrite(delta, unlinked, deleted, preserved), onApplied });
    } finally {
      settle();
    }
  }

  /** After a plain deletion, the link count of a preserved file is still 1, and its opener would give it a new name. @throws NodeError "not_found" */
  #commitUnlessRelinked(request: CommitRequest): Promise<CommitOutcome> {
    const { shard } = this.#options;
    const { delta } = request;
    const linked =
      this.#preserved.size === 0 ? [] : delta.puts.filter(({ key, link }) => key[0] === KEY_KIND_DENTRY && this.#preserved.has(link));
    if (linked.length === 0) return shard.commit(request);
    // Checks, and not a refusal: a repeated delta that was applied before the deletion must still succeed.
    const guards = linked.map(({ link }): Check => ({ kind: "absent", key: unlinkedKey(link) }));
    return shard.commit({ ...request, delta: { ...delta, checks: [...delta.checks, ...guards] } }).then((outcome) => {
      if (outcome.ok) return outcome;
      const failed = outcome.failed.filter((index) => index < delta.checks.length);
      if (failed.length > 0) return { ok: false, failed };
      // An error would cost a batch all its changes. If the files' own checks keep failing, its mount gives up only those files.
      const gone = new Set(outcome.failed.map((index) => linked[index - delta.checks.length]?.link));
      const ofGone = delta.checks.flatMap((check, index) =>
        check.kind === "version" && isAttrKey(check.key) && gone.has(inodeOfKey(check.key)) ? [index] : [],
      );
      if (!delta.isBuffered || ofGone.length === 0) throw new NodeError("not_found", "the file to link was deleted");
      return { ok: false, failed: ofGone };
    });
  }

  #mayBeOpen(ino: number, except: Session | null): boolean {
    const { leases } = this.#options;
    return ino > ROOT_INO && (this.#isAwaited(ino) || leases.openers.mayBeOpen(ino, except) || leases.isLeasedToMount(ino, except));
  }

  #isAwaited(ino: number): boolean {
    const { mounts } = this.#options;
    return mounts.isInGrace || (mounts.isAnyAbsent && this.#inherited.has(ino));
  }

  /** The node cannot read an inode's type, and a removed directory must not stay: it would accept new entries. */
  async #isFile(ino: number, { deletes }: Delta): Promise<boolean> {
    const { leases, shard } = this.#options;
    // A read-only grant's claim is no proof.
    const isHeld = leases.openers.holdersOf(ino).some(({ grant }) => grant?.writes(leases.namespace) ?? true);
    if (isHeld || deletes.some((key) => inodeOfOrphanKey(key) === ino)) return true;
    const regions = regionPrefix(ino);
    return (await shard.range(regions, prefixEnd(regions), 1, 1)).records.length > 0;
  }

  /** Frees those of these files that are preserved and have no opener left. */
  review(inos: Iterable<number> = this.#preserved): void {
    if (this.#preserved.size === 0) return;
    for (const ino of inos) if (this.#preserved.has(ino)) this.#candidates.add(ino);
    if (this.#candidates.size > 0 && this.#running === null) this.#running = this.#run();
  }

  async #run(): Promise<void> {
    // The caller may be inside a transaction of the shard.
    await nextTurn();
    while (this.#candidates.size > 0) {
      const inos = this.#candidates.values().take(FILES_AT_ONCE).toArray();
      for (const ino of inos) this.#candidates.delete(ino);
      await this.#free(inos).catch((error: unknown) => retryLater(error, () => this.review(inos)));
    }
    this.#running = null;
  }

  async #free(candidates: readonly number[]): Promise<void> {
    const { leases, shard } = this.#options;
    const isUnused = (ino: number): boolean => this.#preserved.has(ino) && !this.#isAwaited(ino) && !leases.openers.mayBeOpen(ino, null);
    const unused = candidates.filter(isUnused);
    this.#freeing = new Set(unused);
    try {
      // A mount that has fetched the file since its deletion may have opened it under that lease.
      await leases.touch(null, unused);
      const inos = unused.filter(isUnused);
      if (inos.length === 0) return;
      await this.#delete(inos.map(unlinkedKey), inos);
      // A file that was opened at the last moment is still kept, and its release triggers another attempt.
      const records = await shard.get(inos.map(unlinkedKey));
      for (const [i, ino] of inos.entries()) {
        if (records?.[i] !== null) continue;
        this.#preserved.delete(ino);
        this.#inherited.delete(ino);
      }
    } finally {
      this.#freeing = new Set();
    }
  }

  /** Loads the preserved files at the first use of the namespace, because shards are opened on demand. Never rejects. */
  #load(): Promise<void> {
    this.#loading ??= this.#readPreserved().catch((error: unknown) =>
      retryLater(error, () => {
        this.#loading = null;
      }),
    );
    return this.#loading;
  }

  async #readPreserved(): Promise<void> {
    for await (const records of this.#orphanRecords(NODE_SESSION_ID)) {
      for (const { key } of records) {
        const ino = inodeOfOrphanKey(key);
        if (ino <= ROOT_INO) continue;
        this.#preserved.add(ino);
        this.#inherited.add(ino);
      }
    }
    this.review();
  }
}

function unlinkedKey(ino: number): Uint8Array {
  return orphanKey(NODE_SESSION_ID, ino);
}

function isUnlinkedKey(key: Uint8Array): boolean {
  return inodeOfOrphanKey(key) > ROOT_INO && UNLINKED_PREFIX.every((byte, i) => key[i] === byte);
}

/** The delta that keeps the files in `preserved`, and deletes the others. */
function rewrite(delta: Delta, unlinked: readonly number[], deleted: readonly number[], preserved: ReadonlySet<number>): Delta {
  const freed = new Set(unlinked.filter((ino) => !preserved.has(ino)));
  const spared = new Set(deleted.filter((ino) => preserved.has(ino)));
  if (freed.size + spared.size === 0) return delta;
  const orphans = [...spared].map((ino): Put => ({ key: unlinkedKey(ino), link: ino, chunks: [], value: new Uint8Array() }));
  return {
    ...delta,
    puts: [...delta.puts.filter(({ key }) => !freed.has(inodeOfKey(key) || inodeOfOrphanKey(key))), ...orphans],
    deletePrefixes: [...delta.deletePrefixes.filter((prefix) => !spared.has(inodeOfKey(prefix))), ...[...freed].map(inodePrefix)],
  };
}

/** "not_found" is final: the namespace was deleted, or another node serves the tenant. */
function retryLater(error: unknown, retry: () => void): void {
  if (!(error instanceof NodeError && error.code === "not_found")) setTimeout(retry, RETRY_MS).unref();
}
