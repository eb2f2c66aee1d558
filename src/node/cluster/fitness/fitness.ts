/**
 * Decides whether a node is fit to own a tenant. It is unfit if it has a fault (self-check.ts) or a corrupt copy of the tenant.
 *
 * Each node judges only itself, and an unfit owner deletes its own key. So fitness changes nothing about fencing, and nobody is deposed.
 */
import { pollUntil } from "#common/async/poll.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { Findings } from "#node/health/findings.ts";
import type { ShardLogs } from "../replication/shard-logs.ts";
import { canOwn, canOwnIntact } from "../state/holdings.ts";
import type { KnownKeys } from "../state/read-keys.ts";
import { freeSpaceOf } from "./disk-checks.ts";
import type { HealthReporter } from "./health-reporter.ts";
import { type Condition, isImprovement, isIsolated } from "./policy.ts";

/** A failed request waits this long for the probes. A probe that takes longer is ailing by then. */
const PROBES_MS = 2_500;
/** After the probes, a failed request waits at most this long for a handover, which stays below a client's timeout of 30 s. */
const VERDICT = { timeoutMs: 20_000, everyMs: 250 };

export interface FitnessOptions {
  readonly node: string;
  readonly directory: string;
  readonly state: KnownKeys;
  readonly logs: Pick<ShardLogs, "namespaces">;
  readonly findings: Pick<Findings, "shards">;
  readonly health: Pick<HealthReporter, "own" | "all">;
  readonly replicasOf: (tenant: string) => string[];
}

export class Fitness {
  readonly #options: FitnessOptions;

  constructor(options: FitnessOptions) {
    this.#options = options;
  }

  /** The causes for which this node is unfit to own the tenant. */
  faultsFor(tenant: string): string[] {
    const { health, findings } = this.#options;
    return [...health.own.faults, ...(findings.shards.some((shard) => shard.tenant === tenant) ? ["corrupt"] : [])];
  }

  /** The replicas that would serve the tenant better than this node with these faults. Steady ones are preferred. */
  betterOwners(tenant: string, faults: readonly string[]): string[] {
    if (faults.length === 0) return [];
    const { network } = this.#options.health.own;
    // A disk that blocks a node's main thread also keeps it from reporting that.
    const mayBeBlocked = (node: string): boolean => faults.includes("disk") && !network.isCutOff && network.isAiling(node);
    const better = this.#otherCandidates(tenant).filter(
      (node) => isImprovement(faults, this.#conditionOf(node, tenant)) && !mayBeBlocked(node),
    );
    const steady = better.filter((node) => this.isSteady(node, tenant));
    return steady.length > 0 ? steady : better;
  }

  /** Whether this node should leave an ownerless tenant to another. */
  isPoorChoice(tenant: string): boolean {
    const { node, directory, replicasOf } = this.#options;
    const faults = this.faultsFor(tenant);
    if (freeSpaceOf(directory) === "none") faults.push("space");
    if (!replicasOf(tenant).includes(node)) faults.push("no replica");
    return this.#otherCandidates(tenant).some((other) => {
      // The tenant has to move anyway, so a mere symptom does not count against the other node.
      return isImprovement(faults, { ...this.#conditionOf(other, tenant), symptoms: [] });
    });
  }

  /** Whether the node is known to be in good health for some time, and could serve the tenant at once. */
  isSteady(node: string, tenant: string): boolean {
    const { state, logs, health } = this.#options;
    const report = health.all.get(node);
    if (report === undefined || report.isOnProbation || report.symptoms.length > 0) return false;
    // An isolated node reaches nobody, which says nothing against the others.
    if (report.cutOffFrom.some((accuser) => !isIsolated(health.all, accuser))) return false;
    return canOwnIntact(state, node, tenant, logs.namespaces(tenant));
  }

  /**
   * Call it when a request has failed with an I/O error. If this node's disk or store fails and a replica's does not, it waits until
   * the tenant has moved or the fault has passed. @returns whether the client should repeat the request
   */
  async outlastFault(tenant: string, isServing: () => boolean): Promise<boolean> {
    const { own } = this.#options.health;
    if (own.ailments.length === 0) await withTimeout(own.probeNow(), PROBES_MS);
    if (own.ailments.length === 0) return false;
    const verdict = (): "repeat" | "fail" | null => {
      if (!isServing() || own.ailments.length === 0) return "repeat";
      return this.betterOwners(tenant, own.ailments).length === 0 ? "fail" : null;
    };
    return (await pollUntil(verdict, VERDICT)) === "repeat";
  }

  #otherCandidates(tenant: string): string[] {
    const { node: self, state, logs, replicasOf } = this.#options;
    const namespaces = logs.namespaces(tenant);
    return replicasOf(tenant).filter((node) => node !== self && canOwn(state, node, tenant, namespaces));
  }

  #conditionOf(node: string, tenant: string): Condition {
    const { state, logs, health } = this.#options;
    // A node without a report is just joining, and may have any fault that this node has.
    const { faults, symptoms } = health.all.get(node) ?? { faults: [], symptoms: ["disk", "space", "store"] };
    const isCorrupt = !canOwnIntact(state, node, tenant, logs.namespaces(tenant));
    return { faults: [...faults, ...(isIsolated(health.all, node) ? ["network"] : []), ...(isCorrupt ? ["corrupt"] : [])], symptoms };
  }
}
