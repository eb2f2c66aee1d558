/** Pings the other nodes, and judges from their reports whether this node's data network is down. The unit is a tick of self-check.ts. */
import { accusersOf, type ClusterHealth, type NodeHealth } from "../state/node-health.ts";
import { isIsolated } from "./policy.ts";
import { Probe } from "./probe.ts";

/** A peer is silent after this long. By then mounts have left it, too. */
const SILENT_TICKS = 6;
/** A node believes its peers after this many ticks in a row in which it had time for their pings. All reports have arrived by then. */
const CONFIRM_TICKS = 4;
/** A mount that looks for its owner comes by more often than this. */
const CLIENT_TICKS = 15;

export interface ReachabilityOptions {
  readonly node: string;
  /** The other live nodes. */
  readonly peers: () => string[];
  readonly ping: (node: string) => Promise<unknown>;
  readonly health: () => ClusterHealth;
  readonly ownerOf: (tenant: string) => string | null;
}

export class Reachability {
  readonly #options: ReachabilityOptions;
  #pings = new Map<string, Probe>();
  /** The tenants whose clients have sent a request since the last tick. An open connection alone proves nothing. */
  readonly #requested = new Set<string>();
  /** By tenant, the ticks since its last request during the current network trouble. */
  readonly #requestAges = new Map<string, number>();
  #isAdmitting = false;
  #ticksWithoutClients = CLIENT_TICKS;
  #accusedTicks = 0;
  #isolatedTicks = 0;

  constructor(options: ReachabilityOptions) {
    this.#options = options;
  }

  noteClientRequest(tenant: string): void {
    this.#requested.add(tenant);
    this.#ticksWithoutClients = 0;
  }

  noteClientConnection(): void {
    this.#isAdmitting = true;
    this.#ticksWithoutClients = 0;
  }

  get isCutOff(): boolean {
    return this.#isolatedTicks >= CONFIRM_TICKS;
  }

  /** Whether the last ping of this node has failed or is slow. */
  isAiling(node: string): boolean {
    return this.#pings.get(node)?.isAiling === true;
  }

  get report(): Pick<NodeHealth, "silentPeers" | "cutOffFrom" | "hasClients" | "wantedOwners"> {
    const { health, node, ownerOf } = this.#options;
    return {
      silentPeers: this.#silentPeers,
      cutOffFrom: this.#accusedTicks >= CONFIRM_TICKS ? accusersOf(health(), node) : [],
      hasClients: this.#silentPeers.length > 0 && this.#ticksWithoutClients < CLIENT_TICKS,
      wantedOwners: [...new Set([...this.#requestAges.keys()].flatMap((tenant) => ownerOf(tenant) ?? []))].sort(),
    };
  }

  get #silentPeers(): string[] {
    return [...this.#pings].flatMap(([node, { badTicks }]) => (badTicks >= SILENT_TICKS ? [node] : []));
  }

  tick(isPunctual: boolean): void {
    const { node, peers, ping, health } = this.#options;
    // A request from before the fault proves nothing.
    this.#ticksWithoutClients = this.#silentPeers.length === 0 ? CLIENT_TICKS : this.#ticksWithoutClients + 1;
    this.#pings = new Map(peers().map((peer) => [peer, this.#pings.get(peer) ?? new Probe(() => ping(peer))]));
    for (const probe of this.#pings.values()) probe.tick(isPunctual);
    this.#ageRequests();
    // While mounts return after a failover, a ping can wait behind hundreds of handshakes.
    const hadTime = isPunctual && !this.#isAdmitting;
    this.#isAdmitting = false;
    const count = (ticks: number, holds: boolean): number => (holds && (hadTime || ticks >= CONFIRM_TICKS) ? ticks + 1 : 0);
    this.#accusedTicks = count(this.#accusedTicks, accusersOf(health(), node).length > 0);
    this.#isolatedTicks = count(this.#isolatedTicks, isIsolated(health(), node));
  }

  /** Requests count from the first slow ping, so that the reports tell where the clients are by the time that a peer is silent. */
  #ageRequests(): void {
    const { node, health } = this.#options;
    for (const tenant of this.#requested) this.#requestAges.set(tenant, 0);
    this.#requested.clear();
    const hasTrouble = [...this.#pings.values()].some(({ isAiling }) => isAiling) || accusersOf(health(), node).length > 0;
    for (const [tenant, ticks] of this.#requestAges) {
      if (hasTrouble && ticks < CLIENT_TICKS) this.#requestAges.set(tenant, ticks + 1);
      else this.#requestAges.delete(tenant);
    }
  }

  pingAll(): void {
    for (const probe of this.#pings.values()) void probe.run();
  }
}
