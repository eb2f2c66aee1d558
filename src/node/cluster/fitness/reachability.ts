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
}

export class Reachability {
  readonly #options: ReachabilityOptions;
  #pings = new Map<string, Probe>();
  #isAdmitting = false;
  #ticksWithoutClients = CLIENT_TICKS;
  #accusedTicks = 0;
  #isolatedTicks = 0;

  constructor(options: ReachabilityOptions) {
    this.#options = options;
  }

  noteClientRequest(): void {
    this.#ticksWithoutClients = 0;
  }

  noteClientConnection(): void {
    this.#isAdmitting = true;
    this.noteClientRequest();
  }

  get isCutOff(): boolean {
    return this.#isolatedTicks >= CONFIRM_TICKS;
  }

  /** Whether the last ping of this node has failed or is slow. */
  isAiling(node: string): boolean {
    return this.#pings.get(node)?.isAiling === true;
  }

  get report(): Pick<NodeHealth, "silentPeers" | "cutOffFrom" | "hasClients"> {
    const { health, node } = this.#options;
    return {
      silentPeers: this.#silentPeers,
      cutOffFrom: this.#accusedTicks >= CONFIRM_TICKS ? accusersOf(health(), node) : [],
      hasClients: this.#silentPeers.length > 0 && this.#ticksWithoutClients < CLIENT_TICKS,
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
    // While mounts return after a failover, a ping can wait behind hundreds of handshakes.
    const hadTime = isPunctual && !this.#isAdmitting;
    this.#isAdmitting = false;
    const count = (ticks: number, holds: boolean): number => (holds && (hadTime || ticks >= CONFIRM_TICKS) ? ticks + 1 : 0);
    this.#accusedTicks = count(this.#accusedTicks, accusersOf(health(), node).length > 0);
    this.#isolatedTicks = count(this.#isolatedTicks, isIsolated(health(), node));
  }

  pingAll(): void {
    for (const probe of this.#pings.values()) void probe.run();
  }
}
