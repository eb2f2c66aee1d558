/**
 * POSIX order between mounts, for one namespace. A mount buffers a write only where no other mount caches the file, and reads only where no
 * other mount buffers a write. node/coherence/leases/range-leases.ts is the other side.
 *
 *   to write   it needs an exclusive lease on the inode, or a writable range
 *   to read    it needs a lease on the inode, or a readable range
 *   the size   is current under a lease on the inode. Without one, other mounts first flush their writes beyond the known end.
 *
 *   mount-ranges.ts     connects the namespaces to the node's session
 *   range-session.ts    requests, and buffered writes across a reconnect
 *   range-recall.ts     gives up a range
 *   range-forecast.ts   the ranges to request ahead
 *   dirty-ranges.ts     where writes are buffered, and whether they come too late
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import { type ByteRange, rangeAt, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import type { WriteOrder } from "../inodes/write-order.ts";
import { after, type Caller, type Offset } from "../posix/vfs.ts";
import { isSameContent, UNKNOWN_BASE, type WriteBase } from "../records/write-base.ts";
import { RecallLog } from "../shard/recall-log.ts";
import { meetsNewerData } from "./dirty-ranges.ts";
import { yieldRange } from "./range-recall.ts";
import type { Flusher, RangeSession } from "./range-session.ts";
import { SharedFile } from "./shared-file.ts";

/** Unused writable ranges are returned after this time, so that other mounts can lease the inode again. */
const IDLE_MS = 10_000;

export class NamespaceRanges implements WriteOrder {
  readonly #namespace: NamespaceCache;
  readonly #session: RangeSession;
  readonly #writer: Flusher;
  readonly #files = new Map<number, SharedFile>();
  /** Of exclusive leases. It is also the logical clock. */
  readonly #recalls = new RecallLog();
  #connectedAt = 0;
  /** Files under an exclusive lease that does not allow write-behind. */
  #whole = new WeakSet<Inode>();
  /** Files whose exclusive lease was recalled, as by a node that shuts down, and which no other mount has written since. */
  #formerlyWhole = new WeakSet<Inode>();
  /** Files with buffered writes of which other mounts may cache older bytes. */
  readonly #unannounced = new WeakSet<Inode>();

  constructor(namespace: NamespaceCache, session: RangeSession, writer: Flusher) {
    this.#namespace = namespace;
    this.#session = session;
    this.#writer = writer;
  }

  get isOn(): boolean {
    return this.#session.isOn;
  }

  get now(): number {
    // The node leases a new file to its creator only after the declaration.
    return this.#session.isDeclared ? this.#recalls.now : -1;
  }

  #tick(): number {
    this.#recalls.add([]);
    return this.#recalls.now;
  }

  #fileOf(inode: Inode): SharedFile {
    const file = this.#files.getOrInsertComputed(inode.number, () => new SharedFile(inode));
    // It may have been evicted and fetched again.
    file.inode = inode;
    return file;
  }

  // ---- leases on inodes ----

  created(inode: Inode, askedAt: number): void {
    const { number } = inode;
    if (!this.#namespace.shard.isUnsent(number) && inode.isLeased && this.#recalls.allows(number, askedAt)) this.#whole.add(inode);
  }

  fetched({ number }: Inode, askedAt: number): void {
    const file = this.#files.get(number);
    if (file !== undefined) file.fetchedAt = Math.max(file.fetchedAt, askedAt);
  }

  changed(numbers: readonly number[]): void {
    for (const inode of this.#endExclusive(numbers)) this.#formerlyWhole.delete(inode);
    for (const number of numbers) {
      const file = this.#files.get(number);
      if (file !== undefined) file.changedAt = this.#recalls.now;
    }
  }

  async share(numbers: readonly number[]): Promise<void> {
    const inodes = this.#endExclusive(numbers);
    for (const inode of inodes) if (inode.isLeased) this.#formerlyWhole.add(inode);
    // The recall may have overtaken the grant of the whole file, which has replaced the ranges at the node.
    for (const number of numbers) this.#files.get(number)?.held.yieldTo(WHOLE_FILE, false);
    await this.#session.declared();
    const dirty = inodes.filter((inode) => inode.hasContent && inode.content.isDirty);
    if (dirty.length === 0 || !this.isOn) return;
    for (const inode of dirty) this.#fileOf(inode).claimed();
    await this.#session.claim("add", dirty);
  }

  #endExclusive(numbers: readonly number[]): Inode[] {
    this.#recalls.add(numbers);
    const inodes = numbers.flatMap((number) => this.#namespace.peek(number) ?? []);
    for (const inode of inodes) this.#whole.delete(inode);
    return inodes;
  }

  /** The next declaration ends the readable ranges without a recall. */
  disconnected(): void {
    for (const { inode } of this.#files.values()) if (inode.isShared) this.#namespace.invalidate(inode);
  }

  /** All ranges have ended with the previous connection. The declaration claims those of the dirty files. */
  connected(): void {
    this.#recalls.addAll();
    this.#connectedAt = this.#recalls.now;
    this.#whole = new WeakSet();
    this.#formerlyWhole = new WeakSet();
    for (const file of this.#files.values()) file.dropRanges();
    for (const [inode, { namespace }] of this.#writer.space.dirtyFiles) if (namespace === this.#namespace) this.#willDeclare(inode);
  }

  #willDeclare(inode: Inode): void {
    this.#unannounced.add(inode);
    if (this.isOn) this.#fileOf(inode).claimed();
  }

  isUsable(inode: Inode): boolean {
    const file = this.#files.get(inode.number);
    return file !== undefined && file.held.size > 0 && file.fetchedAt >= file.changedAt && !inode.isStale && this.#namespace.leasesHold();
  }

  // ---- reads ----

  /** The cached inode has every write in the range, and will until a recall. */
  #isCurrentIn(inode: Inode, range: ByteRange): boolean {
    const file = this.#files.get(inode.number);
    return file?.held.allows(range, false) === true && file.fetchedAt >= file.grantedAt && this.isUsable(inode);
  }

  beforeRead(inode: Inode, caller: Caller, offset: Offset, size: number): MaybePromise<void> {
    const range = rangeAt(offset, size);
    this.#files.get(inode.number)?.reads.accessed(range);
    if (this.#isCurrentIn(inode, range) && (range.end <= inode.size || this.#isCurrentIn(inode, rangeAt(inode.size)))) return;
    const waits = (waiting: Promise<void>): Promise<void> => this.#namespace.whileReadWaits(inode, caller, offset, size, waiting);
    return this.#unlessOutage(inode, () => this.#prepareRead(inode, range, waits));
  }

  /** The cache is no fallback for a file that another mount is known to write: a failover would return its older bytes. */
  #unlessOutage(inode: Inode, request: () => Promise<void>): MaybePromise<void> {
    const isWritten = (): boolean => inode.isStale || inode.isLeaseRefused || this.#files.get(inode.number)?.isKnownToNode === true;
    if (isWritten()) return request();
    return after(this.#namespace.unlessOutage(request), () => (this.#namespace.isInOutage && isWritten() ? request() : undefined));
  }

  async #prepareRead(inode: Inode, range: ByteRange, waits: (waiting: Promise<void>) => Promise<void>): Promise<void> {
    if (!this.#files.has(inode.number) && (await this.#regainsLease(inode))) return;
    for (let { size } = inode; ; size = inode.size) {
      // A short read tells the size. Another mount's write further on makes it a hole instead.
      const flushed = range.end > size ? this.#flushOthers(inode, rangeAt(size)) : Promise.resolve();
      await waits(
        flushed.then(async () => {
          if (!(await this.#lease(inode, range, false))) inode.hasUnleasedPages = true;
        }),
      );
      await this.#namespace.fetchAgain(inode.number);
      if (inode.size >= size || inode.size >= range.end) return;
    }
  }

  /** As a rule a lease has ended because of a change that is complete, and the fetch is all that is needed. */
  async #regainsLease(inode: Inode): Promise<boolean> {
    if (!inode.isLeaseRefused) await this.#namespace.fetch(inode.number);
    return !inode.isShared;
  }

  collect(inode: Inode, range?: ByteRange): MaybePromise<void> {
    if (!this.isOn || !inode.isRegular || inode.isFreed || this.#namespace.isCurrent(inode)) return;
    // A change waits for the node anyway, and must not miss a write because it began during an outage.
    return range === undefined ? this.#unlessOutage(inode, () => this.#collect(inode)) : this.#collect(inode, range);
  }

  async #collect(inode: Inode, range?: ByteRange): Promise<void> {
    if (await this.#regainsLease(inode)) return;
    for (let { size } = inode; ; size = inode.size) {
      await this.#flushOthers(inode, range ?? rangeAt(size));
      await this.#namespace.fetchAgain(inode.number);
      if (range !== undefined || inode.size >= size) return;
    }
  }

  async #flushOthers({ number }: Inode, range: ByteRange): Promise<void> {
    do await this.#session.declared();
    while (this.isOn && (await this.#session.call("rangeFlush", { ns: this.#namespace.shard.name, ino: number, range })) === null);
  }

  // ---- writes ----

  #holds(inode: Inode, range: ByteRange, isWrite: boolean): boolean {
    if (this.#namespace.shard.buffers(inode.number) || this.#whole.has(inode)) return true;
    return this.#files.get(inode.number)?.held.allows(range, isWrite) === true;
  }

  mayBuffer(inode: Inode, range: ByteRange): boolean {
    if (!this.isOn || inode.isGone) return true;
    // Only one mount can be in this state, so no two buffer writes without a range.
    if (this.#formerlyWhole.has(inode) && this.#namespace.isInOutage) return true;
    if (!this.#holds(inode, range, true) || this.#session.doubtOf(inode)?.isLate === true) return false;
    if (this.#lacksEnd(inode, range)) return false;
    // If the range is lost, this write shares the fate of those that are buffered already.
    return this.#namespace.leasesHold() || inode.content.isDirty || this.#namespace.isInOutage;
  }

  /** An append, which takes the whole file, would not know its offset. */
  #lacksEnd(inode: Inode, range: ByteRange): boolean {
    return range === WHOLE_FILE && inode.content.appendedFrom === null && !inode.isLeased && !this.#isCurrentIn(inode, range);
  }

  async beforeWrite(inode: Inode, range: ByteRange): Promise<boolean> {
    const leasing = this.#leaseForWrite(inode, range);
    // The write may go ahead without it.
    leasing.catch(() => undefined);
    await this.#namespace.unlessOutage(async () => void (await leasing));
    return this.mayBuffer(inode, range) || (await leasing);
  }

  async #leaseForWrite(inode: Inode, range: ByteRange): Promise<boolean> {
    await this.#session.declared();
    if (this.#session.doubtOf(inode)?.isLate === true) await this.#writer.writeOut(this.#namespace, inode, false);
    if (!(await this.#lease(inode, range, true))) return false;
    if (this.#lacksEnd(inode, range)) await this.#namespace.fetchAgain(inode.number);
    return !this.#lacksEnd(inode, range);
  }

  wrote(inode: Inode, range: ByteRange | null): void {
    if (!this.isOn) return;
    const { content } = inode;
    if (content.dirtyWrites === 1) {
      this.#session.endDoubt(inode);
      this.#unannounced.delete(inode);
    }
    const isHeld = range !== null && this.#holds(inode, range, true);
    if (!isHeld) this.#unannounced.add(inode);
    if (range !== null && !this.#session.isDeclared) this.#session.doubt(inode, !isHeld || this.#namespace.isConnected);
    if (content.active.writes === 1) this.#namespace.journal?.based(inode.number, this.#session.doubtOf(inode)?.base ?? inode.stored);
    const file = this.#files.get(inode.number);
    if (file === undefined || range === null) return;
    file.writes.accessed(range);
    file.writtenMs = requestNowMs();
  }

  /** False: the node has only recalled the range, because it is at a limit. */
  #lease(inode: Inode, range: ByteRange, isWrite: boolean): Promise<boolean> {
    const file = this.#fileOf(inode);
    return file.inTurn(async () => {
      for (;;) {
        await this.#session.declared();
        if (!this.isOn || (this.#holds(inode, range, isWrite) && this.#namespace.leasesHold())) return true;
        const id = this.#tick();
        const requesting = this.#request(file, id, range, isWrite);
        file.request = { id, done: requesting.catch(() => undefined) };
        const isGranted = await requesting;
        if (isGranted !== null) return isGranted;
      }
    });
  }

  /** null: it must be repeated. */
  async #request(file: SharedFile, id: number, range: ByteRange, isWrite: boolean): Promise<boolean | null> {
    const { inode } = file;
    const forecast = isWrite ? file.writes : file.reads;
    forecast.accessed(range);
    const request = { id, isWrite, range, ahead: forecast.ahead(range), wantsWhole: !file.isContended };
    file.isKnownToNode = true;
    const response = await this.#session.call("rangeLease", { ns: this.#namespace.shard.name, ino: inode.number, ...request });
    if (response === null) return null;
    if (response.isWhole) {
      file.dropRanges();
      file.isContended = !this.#recalls.allows(inode.number, id);
      if (file.isContended) return null;
      file.isKnownToNode = false;
      this.#whole.add(inode);
      return true;
    }
    const grantedAt = this.#tick();
    // Here a recall waits for the fetch, so an append gets to use its range.
    if (range === WHOLE_FILE && !this.#namespace.isCurrent(inode)) await this.#namespace.fetchAgain(inode.number);
    if (!this.#session.isDeclared || this.#connectedAt > id) return null;
    if (file.held.size === 0) file.changedAt = Math.max(file.changedAt, grantedAt);
    for (const granted of response.granted) file.held.add(granted, isWrite);
    file.grantedAt = grantedAt;
    file.grantedMs = performance.now();
    if (isWrite) file.writtenMs = file.grantedMs;
    return file.held.allows(range, isWrite);
  }

  // ---- flushes ----

  restored(inode: Inode, bases: readonly WriteBase[]): void {
    this.#willDeclare(inode);
    if (this.isOn) this.#session.doubt(inode, false, bases.find((base) => isSameContent(base, inode.stored)) ?? bases[0] ?? UNKNOWN_BASE);
  }

  isInDoubt(inode: Inode): boolean {
    return this.#session.doubtOf(inode) !== undefined;
  }

  async isOvertaken(inode: Inode): Promise<boolean> {
    const base = this.#session.doubtOf(inode)?.base;
    if (base === undefined || isSameContent(base, inode.stored)) return false;
    await this.#session.declared();
    return this.isInDoubt(inode) && (await meetsNewerData(this.#namespace, inode, base));
  }

  isWithinRanges(inode: Inode): boolean {
    if (!this.#files.has(inode.number) || this.#unannounced.has(inode) || this.isInDoubt(inode)) return false;
    const { mode, uid, gid } = inode.pending ?? {};
    return (mode ?? uid ?? gid) === undefined;
  }

  committed(inode: Inode): void {
    const doubt = this.#session.doubtOf(inode);
    if (doubt !== undefined) doubt.base = inode.stored;
  }

  // ---- returning ranges ----

  /** Resolves to the range that was given up. */
  async recall(recall: RequestOf<"rangeRecall">): Promise<ByteRange> {
    const file = this.#files.get(recall.ino);
    if (file === undefined) return WHOLE_FILE;
    return await yieldRange({ namespace: this.#namespace, session: this.#session, writer: this.#writer }, file, recall);
  }

  closed({ number }: Inode): void {
    const file = this.#files.get(number);
    if (file !== undefined) this.#releaseIfUnused(file);
  }

  /** Call it regularly. */
  releaseUnused(): void {
    for (const file of this.#files.values()) this.#releaseIfUnused(file);
  }

  #releaseIfUnused(file: SharedFile): void {
    const { inode, writtenMs } = file;
    const isIdle = writtenMs !== null && performance.now() - writtenMs > IDLE_MS;
    if (file.isBusy || inode.needsWriteOut || (inode.openCount > 0 && !isIdle) || (this.isOn && !this.#session.isDeclared)) return;
    const forget = (): void => {
      if (!file.isBusy && !file.isKnownToNode) this.#files.delete(inode.number);
    };
    // After a failure the node recalls the ranges when it needs them.
    file.inTurn(() => this.#release(file)).then(forget, forget);
  }

  async #release(file: SharedFile): Promise<void> {
    const { inode } = file;
    if (!file.isKnownToNode) return;
    file.dropRanges();
    // The next open of a closed file drops its pages.
    if (inode.openCount > 0 && !this.#namespace.isCurrent(inode)) await this.#namespace.kernel?.invalidateInode(inode.ino);
    if (inode.needsWriteOut) return;
    file.isKnownToNode = false;
    file.writtenMs = null;
    await this.#session.call("rangeRelease", { ns: this.#namespace.shard.name, ino: inode.number });
  }
}
