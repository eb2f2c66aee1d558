/**
 * Evens out the number of tenants that the nodes own. A handover is a pause, so one tenant moves at a time: all nodes work out the same
 * giver from etcd, and the giver chooses its least busy tenant. Every move narrows a gap, so the moves end.
 */
import type { Logger } from "#common/log.ts";
import type { Fitness } from "../fitness/fitness.ts";
import { Key } from "../layout/key-layout.ts";
import type { KnownKeys } from "../state/read-keys.ts";
import type { Ownership } from "./ownership.ts";
import type { Successors } from "./successors.ts";

/** With a gap of one tenant, a move would only swap the two nodes' roles. */
const GAP_MIN = 2;
/** No tenant moves for this long after a node has come or gone. Mounts reclaim their locks for 15 s after a failover. */
const SETTLE_MS = 15_000;
/** Each further setback of a node doubles its wait, up to this time. A node that lasts twice as long starts afresh. */
const WAIT_MAX_MS = 3_600_000;
/** The pause between two moves, so that the first tenant is served again before the second pauses. */
const SPACING_MS = 1_000;
/** Each round keeps this part of a tenant's request count, which so covers about the last 20 s. */
const DECAY = 0.9;

export interface BalancerOptions {
  readonly node: string;
  readonly state: KnownKeys;
  readonly fitness: Pick<Fitness, "isSteady" | "isPoorChoice">;
  readonly successors: Successors;
  readonly ownership: Pick<Ownership, "moveTo">;
  readonly replicasOf: (tenant: string) => string[];
  /** Whether this is a bad time for this node to give a tenant away. */
  readonly mustWait: () => boolean;
  readonly logger: Logger;
}

interface Move {
  readonly tenant: string;
  readonly successor: string;
}

export class Balancer {
  readonly #options: BalancerOptions;
  readonly #requests = new Map<string, number>();
  /** When each node last joined or failed to take a tenant, and for how long it then gets none. */
  readonly #setbacks = new Map<string, { readonly atMs: number; readonly waitMs: number }>();
  #pausedUntilMs = 0;
  #lastMove: Move | null = null;
  #isMoving = false;

  constructor(options: BalancerOptions) {
    this.#options = options;
  }

  noteRequest(tenant: string): void {
    this.#requests.set(tenant, (this.#requests.get(tenant) ?? 0) + 1);
  }

  /** The key of this kind and name has changed. */
  changed(kind: string | undefined, name: string): void {
    if (kind === Key.owner.kind) this.#pause(SPACING_MS);
    if (kind === Key.node.kind || kind === Key.drain.kind) this.#pause(SETTLE_MS);
    if (kind === Key.node.kind && this.#options.state.text(Key.node(name)) !== null) this.#noteSetback(name);
  }

  #pause(ms: number): void {
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, performance.now() + ms);
  }

  #noteSetback(node: string): void {
    const atMs = performance.now();
    const last = this.#setbacks.get(node);
    const isRelapse = last !== undefined && atMs - last.atMs < 2 * WAIT_MAX_MS;
    // The first join that this node sees is no restart, so a first restart waits no longer than SETTLE_MS.
    this.#setbacks.set(node, { atMs, waitMs: isRelapse ? Math.min(WAIT_MAX_MS, 2 * last.waitMs) : SETTLE_MS / 2 });
  }

  #isTrusted(node: string): boolean {
    const setback = this.#setbacks.get(node);
    return setback === undefined || performance.now() >= setback.atMs + setback.waitMs;
  }

  /** The first owner of a new tenant. This node wins a tie, which spares the client a redirect. null: no replica qualifies. */
  firstOwner(tenant: string): string | null {
    const { node: self, state, fitness, successors, replicasOf } = this.#options;
    const isCandidate = replicasOf(tenant).includes(self) && state.text(Key.drain(self)) === null && !fitness.isPoorChoice(tenant);
    const steady = this.#steadyReplicas(tenant, (node) => node !== self);
    return successors.leastLoaded(isCandidate ? [self, ...steady] : steady);
  }

  #steadyReplicas(tenant: string, qualifies: (node: string) => boolean): string[] {
    const { replicasOf, fitness } = this.#options;
    return replicasOf(tenant).filter((node) => qualifies(node) && fitness.isSteady(node, tenant));
  }

  /** Call it in each round of housekeeping. It moves at most one tenant. */
  async round(): Promise<void> {
    const { state, successors, ownership, mustWait, logger } = this.#options;
    for (const [tenant, count] of this.#requests) this.#requests.set(tenant, count * DECAY);
    if (this.#isMoving || performance.now() < this.#pausedUntilMs || successors.isAnyPending || mustWait()) return;
    const last = this.#lastMove;
    if (last !== null && state.text(Key.owner(last.tenant)) !== last.successor) this.#noteSetback(last.successor);
    const move = this.#nextMove();
    this.#lastMove = move;
    if (move === null) return;
    logger.info({ ...move }, "this node hands the tenant to a node that owns fewer");
    this.#isMoving = true;
    await ownership.moveTo(move.tenant, move.successor).finally(() => {
      this.#isMoving = false;
    });
  }

  /** The next move of a tenant, or null unless this node has the most tenants among the nodes that can give one away. */
  #nextMove(): Move | null {
    const { node: self, state, successors } = this.#options;
    const owned = Map.groupBy(state.below(Key.owner.below()), ([, owner]) => owner);
    const loadOf = (node: string): number => owned.get(node)?.length ?? 0;
    const tenantsOf = (node: string): string[] => (owned.get(node) ?? []).map(([tenant]) => tenant);
    const takers = (tenant: string, giver: string): string[] =>
      this.#steadyReplicas(tenant, (node) => loadOf(giver) - loadOf(node) >= GAP_MIN && this.#isTrusted(node));
    const fullestFirst = [...owned.keys()].sort().sort((a, b) => loadOf(b) - loadOf(a));
    if (fullestFirst.find((node) => tenantsOf(node).some((tenant) => takers(tenant, node).length > 0)) !== self) return null;
    for (const tenant of tenantsOf(self).sort((a, b) => (this.#requests.get(a) ?? 0) - (this.#requests.get(b) ?? 0))) {
      const successor = successors.leastLoaded(takers(tenant, self));
      if (successor !== null) return { tenant, successor };
    }
    return null;
  }
}
