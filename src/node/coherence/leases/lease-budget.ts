/**
 * The limits on the leases of a tenant and of each session. Near a limit the node reclaims old leases, so that it can still grant new ones.
 *
 * It takes them from the namespace with the largest product of leases and idleness, and there from the session with the largest. So a
 * project cannot displace a smaller one by using more mounts. A reclaim is an ordinary recall.
 * Its leases stop counting at once, so a suspended mount delays nobody.
 */
import { nodeCounts } from "#node/health/node-counts.ts";
import { type ExclusiveHolder, SESSION_EXCLUSIVE_MAX } from "./exclusive-leases.ts";
import { LapsedRanges } from "./lapsed-ranges.ts";
import type { OpenerBudget } from "./openers.ts";

/** The lease limit for each session, across namespaces: about 30 MiB of node memory. */
const SESSION_LEASES_MAX = 262_144;
/**
 * The lease limit for each tenant: about 250 MiB. A client without a lease asks the node instead of its cache. The variable is for
 * debugging.
 */
const TENANT_LEASES_MAX = Number(process.env.KISEKI_DEBUG_LEASES_MAX) || 2_097_152;
/** Reclaiming starts above this part of a limit. The rest serves the requests that come first. */
const RECLAIM_ABOVE_PART = 7 / 8;
/** Recalls in one turn of the event loop. Each takes the node up to a millisecond. */
const RECALLS_PER_TURN = 8;
/** After this long without a grant, leases weigh twice their number. */
const IDLE_MS = 10_000;

interface Holder extends Pick<ExclusiveHolder, "exclusiveCount"> {
  readonly leaseCount: number;
}

/** The leases of a namespace, or those of one session in it. */
export interface Holding {
  readonly size: number;
  /** performance.now() of the latest grant. */
  readonly grantedAtMs: number;
}

/** Implemented by NamespaceLeases. */
interface BudgetedNamespace extends Holding {
  readonly holdings: ReadonlyMap<Holder, Holding>;
  readonly exclusive: { countOf(holder: Holder): number; reclaimOldest(holder: Holder): void };
  /** Returns the number of leases that it has ended. */
  reclaim(holder: Holder): number;
}

export class LeaseBudget {
  used = 0;
  ranges = 0;
  readonly lapsed = new LapsedRanges();
  readonly openers: OpenerBudget = { entries: 0 };
  /** The namespaces that have leases. They add and remove themselves. */
  readonly namespaces = new Set<BudgetedNamespace>();
  readonly #max: number;
  /** Sessions that are near one of their own limits. */
  readonly #nearLimit = new Set<Holder>();
  #isScheduled = false;

  constructor(max = TENANT_LEASES_MAX) {
    this.#max = max;
  }

  /** Whether the holder may get another lease. Near a limit, this also starts to reclaim. */
  admit(holder: Holder): boolean {
    if (hasManyLeases(holder) || hasManyExclusive(holder)) this.#nearLimit.add(holder);
    this.#schedule();
    if (holder.leaseCount < SESSION_LEASES_MAX && this.used < this.#max) return true;
    nodeCounts.refusedLeases++;
    return false;
  }

  get #isDue(): boolean {
    return this.#nearLimit.size > 0 || this.used >= this.#max * RECLAIM_ABOVE_PART;
  }

  /** The caller may be inside a commit, which relies on the leases that it has just granted. */
  #schedule(): void {
    if (this.#isScheduled || !this.#isDue) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      // After a recall without effect, the next grant tries again.
      for (let i = 0; i < RECALLS_PER_TURN && this.#isDue; i++) if (!this.#reclaim()) return;
      this.#schedule();
    });
  }

  /** Sends one recall. Returns whether that was progress. */
  #reclaim(): boolean {
    const nowMs = performance.now();
    const weightOf = (holding?: Holding): number => (holding === undefined ? 0 : holding.size * (nowMs - holding.grantedAtMs + IDLE_MS));
    const [holder] = this.#nearLimit;
    if (holder === undefined) {
      const namespace = heaviest(this.namespaces, weightOf);
      const largest = heaviest(namespace?.holdings ?? [], ([, holding]) => weightOf(holding));
      return largest !== undefined && namespace?.reclaim(largest[0]) !== 0;
    }
    this.#nearLimit.delete(holder);
    if (hasManyExclusive(holder)) heaviest(this.namespaces, ({ exclusive }) => exclusive.countOf(holder))?.exclusive.reclaimOldest(holder);
    if (!hasManyLeases(holder)) return true;
    const count = heaviest(this.namespaces, ({ holdings }) => weightOf(holdings.get(holder)))?.reclaim(holder) ?? 0;
    if (count > 0) this.#nearLimit.add(holder);
    return true;
  }
}

function hasManyLeases({ leaseCount }: Holder): boolean {
  return leaseCount >= SESSION_LEASES_MAX * RECLAIM_ABOVE_PART;
}

function hasManyExclusive({ exclusiveCount }: Holder): boolean {
  return exclusiveCount >= SESSION_EXCLUSIVE_MAX * RECLAIM_ABOVE_PART;
}

/** The candidate with the greatest weight, or undefined if none has any weight. */
function heaviest<T>(candidates: Iterable<T>, weightOf: (candidate: T) => number): T | undefined {
  let found: T | undefined;
  let foundWeight = 0;
  for (const candidate of candidates) {
    const weight = weightOf(candidate);
    if (weight <= foundWeight) continue;
    found = candidate;
    foundWeight = weight;
  }
  return found;
}
