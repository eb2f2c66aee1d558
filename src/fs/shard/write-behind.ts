/**
 * Changes that a mount gathers and sends later (unless -o wsync). It may, for inodes that the node has given to it alone: before anybody else reads or
 * changes them, the node has it send what it has gathered.
 *
 *   accept   a change of such inodes is answered at once, from what is known of them
 *   flush    everything that was gathered before is on the node
 *
 * One batch gathers while another is on its way; each is one delta, and they go in order. So what a crash leaves is what was there at some moment.
 * What a batch writes has a provisional version until the node has said the real one.
 */

import { bumped } from "../../protocol/counters.ts";
import { NodeError, TransportError } from "../../protocol/errors.ts";
import { COMMIT_TARGET_CHUNKS } from "../../protocol/limits.ts";
import type { Check, Counters, Delta, NodeErrorCode } from "../../protocol/messages.ts";
import type { NamespaceJournal } from "../journal/journal.ts";
import { FsError } from "../posix/errno.ts";
import { Batch } from "./batch.ts";
import type { Change, ChangeResult } from "./change.ts";
import { madeBy, numbersOf, removedBy, weightOf } from "./changes.ts";
import { RecallLog } from "./recall-log.ts";

/** A larger change is sent by itself: the node keeps room below a tenant's limits for two batches (node/tenant-space.ts). */
const CHANGE_MAX_BYTES = 128 * 1024;
/** A batch that the node did not take (its disk is full, nobody answers) is sent again after this. */
const RETRY_MS = 1_000;
/** Provisional versions begin here: the node's count from 1, and stay below 2^52 for ever. */
const PROVISIONAL_MIN = 2 ** 52;
/** Real versions that are remembered (some 40 bytes each); a name that was last changed before that many batches is looked up again. */
const VERSIONS_MAX = 262_144;

/** Refusals that end when there is room, or the node is well again. */
const TEMPORARY: ReadonlySet<NodeErrorCode> = new Set<NodeErrorCode>(["no_space", "over_quota", "io", "too_many", "recalled"]);

/** What is known of inodes, and learns what becomes of them. */
export interface GatheringHost {
  /** No other session can have been let in meanwhile. */
  leasesHold(): boolean;
  /** Of a folder; null: not known. */
  countersOf(number: number): Counters | null;
  /** A change of these inodes is sent by itself: others that are likely to be changed next. */
  likelyNext(numbers: readonly number[]): number[];
  /** What these inodes have as version `provisional` is version `seq`. */
  settled(numbers: Iterable<number>, provisional: number, seq: number): void;
  /** The node does not say when others change these inodes, which were made here: it has given as many leases as it may. */
  notLeased(numbers: Iterable<number>): void;
  /** Changes of these inodes were answered, and the node has refused them: what is known of the inodes is wrong. */
  lost(numbers: Iterable<number>): void;
}

/** The way to the node. */
export interface BatchSender {
  toDelta(change: Change): Delta;
  /** May be called again with the same delta when it has failed: it is applied once. */
  send(delta: Delta): Promise<ChangeResult>;
  /** It won't be sent again. */
  forget(delta: Delta): void;
}

export interface ExclusiveStats {
  /** Inodes that the mount has for itself. */
  held: number;
  /** Times that another mount wanted one back. */
  recalled: number;
  /** Times that one was asked for and not given. */
  refused: number;
  /** Records and counters that were changed, and are not on the node. */
  unsent: number;
  /** Inodes of which changes were acknowledged and then refused by the node. */
  lost: number;
}

export class WriteBehind {
  readonly #host: GatheringHost;
  readonly #sender: BatchSender;
  readonly #journal: NamespaceJournal | null;
  readonly #exclusive = new Set<number>();
  readonly #recalls = new RecallLog();
  readonly #versions = new Map<number, number>();
  #nextVersion: number;
  #open: Batch | null = null;
  #sending: Batch | null = null;
  #isRunning = false;
  #recalled = 0;
  #refused = 0;
  #lost = 0;
  /** Recalls that wait for what was gathered. */
  #yielding = 0;

  /** `journal`: keeps what is gathered when the process dies. */
  constructor(host: GatheringHost, sender: BatchSender, journal: NamespaceJournal | null = null) {
    this.#host = host;
    this.#sender = sender;
    this.#journal = journal;
    this.#nextVersion = PROVISIONAL_MIN + (journal?.firstCount ?? 0);
  }

  get stats(): ExclusiveStats {
    const unsent = (this.#open?.change.items ?? 0) + (this.#sending?.change.items ?? 0);
    return { held: this.#exclusive.size, recalled: this.#recalled, refused: this.#refused, unsent, lost: this.#lost };
  }

  get isEmpty(): boolean {
    return this.#open === null && this.#sending === null;
  }

  /** Something was gathered of the inode and is not on the node. */
  touches(number: number): boolean {
    return this.#open?.change.numbers.has(number) === true || this.#sending?.change.numbers.has(number) === true;
  }

  /** What was gathered of this very record is not on the node. */
  hasRecord(key: Uint8Array): boolean {
    return this.#find(key) !== undefined;
  }

  /** The version that the node knows, of one that may be provisional. */
  real(version: number): number {
    return version < PROVISIONAL_MIN ? version : (this.#versions.get(version) ?? version);
  }

  // ---- inodes for this mount alone ----

  isExclusive(number: number): boolean {
    return this.#exclusive.has(number);
  }

  /** A time to pass to `granted`. */
  get now(): number {
    return this.#recalls.now;
  }

  /** The node has given these, of those that were asked for at `askedAt`. */
  granted(asked: Iterable<number>, given: readonly number[], askedAt: number): void {
    const allowed = new Set(given.filter((number) => this.#recalls.allows(number, askedAt)));
    for (const number of asked) {
      if (allowed.has(number)) this.#exclusive.add(number);
      else {
        this.#refused++;
        this.#exclusive.delete(number);
        // It was made here, and taken for ours since: the node will not ask for what is gathered of it.
        if (this.#open?.change.numbers.has(number) === true) this.#open.want();
      }
    }
  }

  /** Inodes to ask for along with a change that could not be gathered, so that the next ones can. */
  toAskFor(change: Change): number[] {
    if (change.isKnown !== true || change.buffered !== undefined) return [];
    const lacking = numbersOf(change).filter((number) => !this.#exclusive.has(number));
    return this.#host.likelyNext(lacking).filter((number) => !this.#exclusive.has(number) && !lacking.includes(number));
  }

  /** What a change has removed is nobody's any more. */
  removed(change: Change): void {
    for (const number of removedBy(change)) this.#exclusive.delete(number);
  }

  /** Others want them, or nothing of them is in memory any more. */
  lose(numbers: readonly number[]): void {
    this.#recalls.add(numbers);
    for (const number of numbers) if (this.#exclusive.delete(number)) this.#recalled++;
  }

  /** The same, and everything is sent. Nothing is gathered meanwhile: the node counts on there being nothing when this is over. @throws FsError */
  async giveUp(numbers: readonly number[]): Promise<void> {
    this.lose(numbers);
    this.#yielding++;
    try {
      await this.flush();
    } finally {
      this.#yielding--;
    }
  }

  /** The session's leases have ended: what was gathered is sent before others change the same, if it can be. */
  loseAll(): void {
    this.#recalls.addAll();
    this.#exclusive.clear();
    this.#open?.want();
  }

  // ---- gathering ----

  /** Answers a change; null: it must be sent by itself, after all that was gathered; "full": ask again after `room`. */
  accept(change: Change): ChangeResult | "full" | null {
    if (change.isKnown !== true || this.#yielding > 0 || !this.#host.leasesHold()) return null;
    // Its call waits for the node in any case: a batch of one would only be copied through the journal.
    if (change.durable === true && this.isEmpty) return null;
    const { bytes, chunks } = weightOf(change);
    if (bytes > CHANGE_MAX_BYTES || chunks > (change.holdsChunks === true ? COMMIT_TARGET_CHUNKS : 0)) return null;
    if (change.unsent?.blocks.length === 0) return null;
    const made = madeBy(change);
    const numbers = numbersOf(change);
    for (const number of numbers) if (!this.#exclusive.has(number) && !made.includes(number)) return null;
    const failed: number[] = [];
    for (const check of change.checks) {
      const holds = this.#holds(check);
      if (holds === null) return null;
      if (!holds) failed.push(change.checks.indexOf(check));
    }
    if (failed.length > 0) return { ok: false, failed };
    const counters: Counters[] = [];
    for (const bump of change.bumps ?? []) {
      const before = this.#host.countersOf(bump.ino);
      if (before === null) return null;
      counters.push(bumped(before, bump));
    }
    if (this.#open !== null && !this.#open.takes(change, numbers)) {
      this.#open.want();
      if (this.#open !== null) return "full";
    }
    this.#open ??= new Batch(this.#nextVersion++, () => void this.#run());
    if (!this.#open.change.hasRoomFor(change)) return null;
    const { version } = this.#open;
    if (this.#journal?.gathered(this.#open, version, change, (known) => this.real(known)) === false) return null;
    this.#open.add(change, numbers, chunks);
    for (const number of made) this.#exclusive.add(number);
    this.removed(change);
    return { ok: true, seq: version, counters, leased: change.leases ?? [] };
  }

  /** Whether a check holds, for records of inodes that only this mount changes. null: only the node knows. */
  #holds(check: Check): boolean | null {
    switch (check.kind) {
      case "version": {
        const version = this.real(check.version);
        for (const batch of [this.#open, this.#sending]) {
          const state = batch?.change.find(check.key);
          if (state !== undefined) return state === "put" && batch?.version === version;
        }
        // What a batch wrote that is still here would have been found.
        return version < PROVISIONAL_MIN;
      }
      case "absent":
        return this.#find(check.key) !== "put";
      case "present":
        return this.#find(check.key) !== "deleted";
      case "empty":
        for (const batch of [this.#open, this.#sending])
          for (const key of batch?.change.putsBelow(check.prefix) ?? []) if (this.#find(key) === "put") return false;
        return true;
      case "bumps":
        return null;
    }
  }

  #find(key: Uint8Array): "put" | "deleted" | undefined {
    return this.#open?.change.find(key) ?? this.#sending?.change.find(key);
  }

  /** Resolves when there may be room again. @throws FsError: why the node takes nothing */
  async room(): Promise<void> {
    await this.#sending?.outcome.promise;
  }

  // ---- sending ----

  /** What was gathered up to now is on the node; `durable`: and survives a loss of power. @throws FsError: why it is not */
  async flush(durable = false): Promise<void> {
    const batch = this.#open ?? this.#sending;
    if (batch === null) return;
    // Where it is on its way already, the caller syncs.
    if (durable && batch === this.#open) batch.isDurable = true;
    await batch.flush();
  }

  async #run(): Promise<void> {
    if (this.#isRunning) return;
    this.#isRunning = true;
    while (this.#open?.isWanted === true) {
      const batch = this.#open;
      this.#open = null;
      this.#sending = batch;
      clearTimeout(batch.timer);
      await this.#send(batch);
    }
    this.#isRunning = false;
  }

  async #send(batch: Batch): Promise<void> {
    const askedAt = this.now;
    const change = batch.change.toChange();
    const asked = new Set([...(change.leases ?? []), ...(change.bumps ?? []).map(({ ino }) => ino)]);
    const delta = this.#sender.toDelta({ ...change, durable: batch.isDurable });
    this.#journal?.batch(batch.version, delta.id, batch.isDurable);
    while (true) {
      try {
        if (batch.unsent.length > 0) await Promise.all(batch.unsent.map((chunk) => chunk.send()));
        const result = await this.#sender.send(delta);
        this.#sender.forget(delta);
        if (!result.ok) return this.#lose(batch);
        this.#settle(batch, result.seq);
        const leased = new Set(result.leased);
        this.#host.notLeased((change.leases ?? []).filter((number) => !leased.has(number)));
        this.granted(asked, result.exclusive ?? [], askedAt);
        return batch.outcome.resolve();
      } catch (error) {
        if (!mayBeTaken(error)) {
          this.#sender.forget(delta);
          return this.#lose(batch);
        }
        // Who waits for what comes after it would wait as long as the node takes nothing.
        batch.failedOnce(error);
        this.#open?.failedOnce(error);
      }
      await Bun.sleep(RETRY_MS);
    }
  }

  #settle(batch: Batch, seq: number): void {
    const [first] = this.#versions.keys();
    if (first !== undefined && this.#versions.size >= VERSIONS_MAX) this.#versions.delete(first);
    this.#versions.set(batch.version, seq);
    this.#journal?.settled(batch, batch.version, seq);
    this.#sending = null;
    this.#host.settled(batch.change.numbers, batch.version, seq);
  }

  /** The node refuses it for good, and with it what was built on it. */
  #lose(batch: Batch): void {
    const lost = this.#open === null ? [batch] : [batch, this.#open];
    this.#sending = null;
    this.#open = null;
    this.loseAll();
    for (const each of lost) {
      const { change, version, outcome: ended, timer } = each;
      clearTimeout(timer);
      for (const chunk of each.unsent) chunk.discard();
      this.#journal?.settled(each, version, 0);
      this.#lost += change.numbers.size;
      this.#host.lost(change.numbers);
      ended.reject(new FsError("EIO", "other mounts have changed what this one had changed, while it was cut off: its changes are lost"));
    }
  }
}

/** Whether the node may take later what it has not taken now: it has no room, or does not answer. */
function mayBeTaken(error: unknown): boolean {
  const cause = error instanceof FsError ? error.cause : null;
  return cause instanceof TransportError || (cause instanceof NodeError && TEMPORARY.has(cause.code));
}
