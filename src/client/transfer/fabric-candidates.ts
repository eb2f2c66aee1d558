/** The routes over a fabric that a thread tries to one server: pairs of a local port and one that the server offers now. */
import { messageOf } from "#common/message-of.ts";
import type { FabricOptions } from "#common/protocol/fabric/options.ts";
import { type FabricProvider, fabricProvider, sourceOf } from "#common/protocol/fabric/providers.ts";
import type { FabricOffer } from "#common/protocol/messages.ts";
import type { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";

/** Server ports tried from one local port. An unreachable one costs seconds. */
const DOMAINS_TRIED = 2;
/** Ranks order by provider, then by port. A provider has fewer ports than this. */
const RANKS_PER_PROVIDER = 100;

export interface FabricCandidate {
  /** The provider's name, as in FABRIC_PROVIDERS. */
  readonly provider: string;
  /** A local address or device. null: unspecified. */
  readonly source: string | null;
  /** The server's domain, if it offers several. Empty: its first. */
  readonly domain: string;
}

/** The fabrics that a mount may use: plain data, for structured clone. */
export interface FabricChoice {
  /** The providers, best first. */
  readonly providers: readonly string[];
  /** Whether the user has named the providers, so a server that lacks them is worth a line in the log. */
  readonly isNamed: boolean;
  /** The configured local address or device, or null. */
  readonly source: string | null;
  readonly options: FabricOptions;
  /** The best provider that passed the probe at the mount's start. null: none. */
  readonly probed: string | null;
  /** Routes that failed that probe. They are tried last. */
  readonly failed: readonly FabricCandidate[];
}

export interface FabricPair {
  readonly provider: string;
  /** An address or device of this machine; null: the provider chooses. */
  readonly source: string | null;
  /** The pair's rank. Smaller is better. */
  readonly rank: number;
  /** The server's domains, in the order to try. Empty if it does not offer this provider. */
  readonly domains: readonly string[];
}

export type LocalPorts = Pick<FabricLibraries, "places">;

/**
 * @param order the provider's position among those wanted
 * @param source the configured local address or device, or null
 * @throws Error if no port matches
 */
export function fabricPairs(
  ports: LocalPorts,
  provider: FabricProvider,
  order: number,
  source: string | null,
  offers: readonly FabricOffer[],
): FabricPair[] {
  const offered = offers.filter((offer) => offer.provider === provider.name).map(({ domain }) => domain);
  return ports.places(provider, source).map((place, i) => ({
    provider: provider.name,
    source: place.source,
    rank: order * RANKS_PER_PROVIDER + place.order,
    // Adapters of the same number are often wired to the same switch.
    domains: offered.map((_, k) => offered[(i + k) % offered.length] as string).slice(0, DOMAINS_TRIED),
  }));
}

/** Like fabricPairs, for a provider or its substitute, whichever the server offers. If there is no pair, adds the reason to `problems`. */
export function offeredPairs(
  ports: LocalPorts,
  name: string,
  order: number,
  source: string | null,
  offers: readonly FabricOffer[],
  problems: string[],
): FabricPair[] {
  const offered = [name, fabricProvider(name)?.substitute].find((each) => offers.some(({ provider }) => provider === each));
  const provider = offered === undefined ? null : fabricProvider(offered);
  try {
    if (provider === null) throw new Error("the storage node does not offer it");
    return fabricPairs(ports, provider, order, sourceOf(provider, source, null), offers);
  } catch (error) {
    problems.push(`${offered ?? name}: ${messageOf(error)}`);
    return [];
  }
}

/** The routes to try, best first. The best local ports are rotated by the Worker's number, so that all adapters are used. */
export function candidatesOf(pairs: readonly FabricPair[], failed: readonly FabricCandidate[], worker: number): FabricCandidate[] {
  const routesOf = ({ provider, source, domains }: FabricPair): FabricCandidate[] =>
    domains.map((domain) => ({ provider, source, domain }));
  const hasFailed = ({ provider, source, domain }: FabricCandidate): boolean =>
    failed.some((other) => other.provider === provider && other.source === source && other.domain === domain);
  const working = pairs.filter((pair) => !routesOf(pair).every(hasFailed));
  const best = working.filter(({ rank }) => rank === working[0]?.rank);
  const first = worker % Math.max(1, best.length);
  const rotated = [...best.slice(first), ...best.slice(0, first), ...working.slice(best.length)];
  return [...rotated.flatMap(routesOf).filter((route) => !hasFailed(route)), ...pairs.flatMap(routesOf).filter(hasFailed)];
}
