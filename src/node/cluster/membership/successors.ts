/**
 * The nodes that are named as tenants' next owners, in successor/<tenant>. The other nodes hold their claims back for a short time.
 * A name is only advice: etcd still gives the tenant to the first claim.
 */
import { Key } from "../layout/key-layout.ts";
import type { KnownKeys } from "../state/read-keys.ts";

/** The successor's priority lasts longer than a round of housekeeping, in which the successor repeats a claim that it was not ready for. */
const PRIORITY_MS = 3_000;

export class Successors {
  readonly #state: KnownKeys;
  readonly #named = new Map<string, { readonly node: string; readonly untilMs: number }>();

  constructor(state: KnownKeys) {
    this.#state = state;
  }

  note(tenant: string, node: string): void {
    this.#named.set(tenant, { node, untilMs: performance.now() + PRIORITY_MS });
  }

  forget(tenant: string): void {
    this.#named.delete(tenant);
  }

  /** The tenant's named successor, or null if every node may claim the tenant. */
  of(tenant: string): string | null {
    const named = this.#named.get(tenant);
    return named !== undefined && performance.now() < named.untilMs && this.#state.text(Key.node(named.node)) !== null ? named.node : null;
  }

  /** The tenants that are on their way to a successor. */
  get pending(): [tenant: string, node: string][] {
    return [...this.#named].flatMap(([tenant, { node }]) => (this.of(tenant) === null ? [] : [[tenant, node]]));
  }

  /** The node with the fewest tenants, counting those on their way to it. The first wins a tie. */
  leastLoaded(nodes: readonly string[]): string | null {
    if (nodes.length === 0) return null;
    const owners = new Map([...this.#state.below(Key.owner.below()), ...this.pending]);
    const owned = Map.groupBy(owners.values(), (owner) => owner);
    const loadOf = (node: string): number => owned.get(node)?.length ?? 0;
    return nodes.reduce((least, node) => (loadOf(node) < loadOf(least) ? node : least));
  }
}
