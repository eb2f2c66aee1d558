/** Counts the claims of tenants in etcd. A node that claims its own tenant again counts too, because the mounts pause all the same. */
import type { Cluster } from "../cluster/cluster.ts";
import type { History } from "../history.ts";
import { sleep } from "../runtime/time.ts";

/** Longer than the minute that a node leaves between two handovers of a tenant. */
const QUIET_MS = 70_000;

export class OwnerChanges {
  readonly #history: History;
  /** By tenant, its new owners since the last check. */
  readonly #claims = new Map<string, string[]>();

  constructor(history: History, cluster: Cluster) {
    this.#history = history;
    cluster.onClaim = (tenant, node) => {
      history.note("etcd", `${node} claims ${tenant}`);
      this.#claims.set(tenant, [...(this.#claims.get(tenant) ?? []), node]);
    };
  }

  /** Reports each tenant that was claimed more than `most` times, and restarts the count. */
  checkAtMost(most: number, rule: string): void {
    for (const [tenant, nodes] of this.#claims)
      if (nodes.length > most) this.#history.find(rule, `${tenant} went to ${nodes.join(", ")}; expected at most ${most} changes`);
    this.#claims.clear();
  }

  async checkSettled(): Promise<void> {
    await sleep(QUIET_MS);
    this.checkAtMost(0, "ownership does not settle");
  }
}
