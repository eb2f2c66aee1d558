/**
 * Decides how far an owner truncates its logs. An entry stays until every replica has stored it, but a full etcd stops all tenants. So each
 * kind of replica may hold back only so much, and needs a copy beyond that:
 *
 *   copying     it fetches this namespace, and will need every entry since its copy was made
 *   following   it stores entries, although perhaps more slowly than they arrive
 *   idle        it is down, has stopped storing entries, as on a full disk, or has not begun the copy that it needs
 *
 * Copies share half of etcd's quota. The owners share a quarter for all other replicas: followers first, and then idle replicas, with at most
 * 32 MiB a namespace. The last quarter is left for new entries and etcd's other keys.
 *
 * If the owner's copy is corrupt, it cannot replace a replica's. So the most advanced intact replica keeps its log whatever its state. Once
 * that is as large as a copy's, the namespace takes no more writes.
 */
import type { Logger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Key } from "../layout/key-layout.ts";
import { baseOf, isCorruptAt, storedSeq } from "../state/holdings.ts";
import type { KnownKeys } from "../state/read-keys.ts";
import type { LogSize } from "./log-size.ts";

/** Parts of etcd's quota, each for the whole cluster: for copies, and for following and idle replicas together. */
const COPYING_PART = 1 / 2;
const LAGGING_PART = 1 / 4;
/** The most that one log keeps for idle replicas. */
const IDLE_LOG_MAX_BYTES = 32 * MIB;
/** A replica that is behind and has stored nothing for this many rounds (20 s of housekeeping) is idle. */
const STALLED_ROUNDS = 10;

export interface OwnedLog {
  readonly tenant: string;
  readonly namespace: string;
  readonly size: LogSize;
}

export interface LogRetentionOptions {
  readonly node: string;
  readonly state: Pick<KnownKeys, "text" | "below">;
  readonly replicasOf: (tenant: string) => string[];
  readonly logger: Logger;
}

/** One replica's need for one log. */
interface Need {
  readonly log: OwnedLog;
  readonly replica: string;
  readonly kind: "copying" | "following" | "idle";
  /** The newest delta that the replica has. */
  readonly seq: number;
  readonly heldBytes: number;
}

interface Progress {
  readonly seq: number;
  readonly stalledRounds: number;
  /**
   * While the replica fetches a copy or catches up afterwards: the least that it has held back since the copy, and the rounds since then.
   */
  readonly copy: { readonly heldBytes: number; readonly rounds: number } | null;
}

const FETCHING: Progress["copy"] = { heldBytes: Number.POSITIVE_INFINITY, rounds: 0 };

function smallestFirst(needs: readonly Need[]): Need[] {
  return needs.toSorted((a, b) => a.heldBytes - b.heldBytes);
}

/** The needs that fit in `bytes` together, if the earlier ones go first. Replicas of one log share its entries. */
function fitting(needs: readonly Need[], bytes: number): Need[] {
  const held = new Map<OwnedLog, number>();
  let total = 0;
  return needs.filter(({ log, heldBytes }) => {
    const before = held.get(log) ?? 0;
    const addedBytes = Math.max(0, heldBytes - before);
    if (total + addedBytes > bytes) return false;
    total += addedBytes;
    held.set(log, before + addedBytes);
    return true;
  });
}

/** A replica that no longer gains on the log after its copy is a follower. Other owners cannot see that it uses the part for copies. */
function catchingUp(copy: Progress["copy"], heldBytes: number): Progress["copy"] {
  if (copy === null) return null;
  if (heldBytes < copy.heldBytes) return { heldBytes, rounds: 0 };
  return copy.rounds < STALLED_ROUNDS ? { ...copy, rounds: copy.rounds + 1 } : null;
}

export class LogRetention {
  readonly #options: LogRetentionOptions;
  /** The replicas' progress as of the last round, by has/ key. */
  #progress = new Map<string, Progress>();

  constructor(options: LogRetentionOptions) {
    this.#options = options;
  }

  /** Call once in each round. @returns the delta up to which each log may be truncated */
  plan(logs: readonly OwnedLog[], quotaBytes: number): Map<OwnedLog, number> {
    const { node, state, logger } = this.#options;
    const before = this.#progress;
    this.#progress = new Map();
    const needs = logs.flatMap((log) => this.#needsOf(log, before));
    const { copying = [], following = [], idle = [] } = Object.groupBy(needs, ({ kind }) => kind);
    const shortIdle = idle.filter(({ heldBytes }) => heldBytes <= IDLE_LOG_MAX_BYTES);
    const laggingBytes = (quotaBytes * LAGGING_PART) / this.#distinctValues(Key.owner.below());
    const ownCopies = copying.map(({ log }) => `${log.tenant}/${log.namespace}`);
    const copyBytes = (quotaBytes * COPYING_PART) / this.#distinctValues(Key.copying.below(), ownCopies);
    const met = [
      ...copying.map(({ log, seq }) => ({ log, seq: Math.max(seq, log.size.baseFor(copyBytes)) })),
      ...fitting([...smallestFirst(following), ...smallestFirst(shortIdle)], laggingBytes),
    ];
    // This node may serve a tenant without being one of its replicas.
    const bases = new Map(logs.map((log) => [log, storedSeq(state, node, log.tenant, log.namespace)]));
    for (const { log, seq } of met) bases.set(log, Math.min(seq, bases.get(log) ?? 0));
    const lastIntact = this.#lastIntact(needs);
    for (const log of logs) {
      const seq = lastIntact.get(log);
      if (seq !== undefined) bases.set(log, Math.min(seq, bases.get(log) ?? 0));
      log.size.isAtLimit = seq !== undefined && log.size.baseFor(copyBytes / lastIntact.size) > seq;
    }
    for (const { log, replica, seq } of needs) {
      const { tenant, namespace } = log;
      if (seq >= baseOf(state, tenant, namespace) && seq < (bases.get(log) ?? 0))
        logger.warn({ tenant, namespace, replica }, "a replica is too far behind for etcd to keep its log: it will need a new copy");
    }
    return bases;
  }

  /** For each log whose copy is corrupt at this node: the newest delta of an intact replica that can still catch up. */
  #lastIntact(needs: readonly Need[]): Map<OwnedLog, number> {
    const { node, state } = this.#options;
    const seqs = new Map<OwnedLog, number>();
    for (const { log, replica, seq } of needs) {
      const { tenant, namespace } = log;
      if (!isCorruptAt(state, node, tenant, namespace) || isCorruptAt(state, replica, tenant, namespace)) continue;
      if (seq >= baseOf(state, tenant, namespace)) seqs.set(log, Math.max(seq, seqs.get(log) ?? 0));
    }
    return seqs;
  }

  /** Counts the values below `prefix` together with `more`. The result is at least 1. */
  #distinctValues(prefix: string, more: readonly string[] = []): number {
    return new Set([...this.#options.state.below(prefix)].flatMap(([, value]) => value || []).concat(more)).size || 1;
  }

  #needsOf(log: OwnedLog, before: ReadonlyMap<string, Progress>): Need[] {
    const { node, state, replicasOf } = this.#options;
    const { tenant, namespace, size } = log;
    const ownKey = Key.has(node, tenant, namespace);
    this.#progress.set(ownKey, { seq: storedSeq(state, node, tenant, namespace), stalledRounds: 0, copy: null });
    // Nodes report once in a round, so a replica is behind only if it lacks what the owner had a round ago.
    const dueSeq = before.get(ownKey)?.seq ?? 0;
    return replicasOf(tenant)
      .filter((replica) => replica !== node)
      .map((replica) => {
        const key = Key.has(replica, tenant, namespace);
        const seq = storedSeq(state, replica, tenant, namespace);
        const last = before.get(key);
        const stalledRounds = last?.seq === seq && seq < dueSeq ? last.stalledRounds + 1 : 0;
        const heldBytes = size.bytesBetween(seq, dueSeq);
        const isBehind = seq >= baseOf(state, tenant, namespace) && seq < dueSeq;
        const isFetching = state.text(Key.copying(replica)) === `${tenant}/${namespace}`;
        const copy = isFetching ? FETCHING : isBehind ? catchingUp(last?.copy ?? null, heldBytes) : null;
        const progress = { seq, stalledRounds, copy };
        this.#progress.set(key, progress);
        return { log, replica, seq, kind: this.#kindOf(replica, log, progress), heldBytes };
      });
  }

  #kindOf(replica: string, { tenant, namespace }: OwnedLog, { seq, stalledRounds, copy }: Progress): Need["kind"] {
    const { state } = this.#options;
    if (state.text(Key.node(replica)) === null) return "idle";
    if (copy !== null) return "copying";
    // A replica behind the log needs a copy, and waits its turn while it fetches another.
    if (seq < baseOf(state, tenant, namespace)) return state.text(Key.copying(replica)) === null ? "following" : "idle";
    return stalledRounds < STALLED_ROUNDS ? "following" : "idle";
  }
}
