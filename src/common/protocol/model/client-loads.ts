/**
 * The table of the busiest clients, for `kiseki clients` and the dashboard. Nodes keep only totals. As in top(1), a rate is the difference
 * between two samples, so it costs nothing while nobody looks.
 */
import { messageOf } from "#common/message-of.ts";
import { NodeError } from "../errors.ts";
import { MIB } from "../limits.ts";
import type { ClientLoad, RequestOf, ResponseOf } from "../messages.ts";

/** The CPU time that a chunk server needs for a byte and for a request. With these, clients of all kinds can be ranked together. */
const SECONDS_PER_BYTE = 0.000_8 / MIB;
const SECONDS_PER_REQUEST = 0.000_02;
/** A client with less load than this is idle, and its occasional housekeeping must not decide its rank. */
const IDLE_LOAD = 0.001;

export interface ClientSource {
  gather(): Promise<ResponseOf<"trafficGather">>;
  page(request: RequestOf<"clientPage">): Promise<ResponseOf<"clientPage">>;
}

export interface ClientSample {
  /** Each client's load, by hexadecimal session id. */
  readonly clients: ReadonlyMap<string, ClientLoad>;
  /** Says why the sample is incomplete. */
  readonly gaps: readonly string[];
  /** performance.now() at the start of the sampling. */
  readonly startedMs: number;
}

export interface Rates {
  readonly requestsPerSecond: number;
  readonly receivedBytesPerSecond: number;
  readonly sentBytesPerSecond: number;
  /** The client's CPU usage, where 1 is the owner's whole thread. */
  readonly cpuSecondsPerSecond: number;
}

export interface RatedClient {
  readonly client: ClientLoad;
  /** The client's rates, or null if the earlier sample lacks the client, although it existed. */
  readonly rates: Rates | null;
  readonly byNamespace: ReadonlyMap<string, Rates>;
}

/** `all` selects every tenant on every node. @throws the errors of `source` */
export async function sampleClients(source: ClientSource, all: boolean): Promise<ClientSample> {
  const startedMs = performance.now();
  const clients = new Map<string, ClientLoad>();
  const gaps: string[] = [];
  const readNode = async (node: string): Promise<void> => {
    let after = 0;
    do {
      const page = await source.page({ all, node, after });
      for (const client of page.clients) clients.set(client.info.session.toHex(), client);
      after = page.next > after ? page.next : 0;
    } while (after !== 0);
  };
  const readOther = (node: string): Promise<void> =>
    readNode(node).catch((error: unknown) => {
      if (!(error instanceof NodeError)) throw error;
      gaps.push(`the clients of node ${node} are missing: ${messageOf(error)}`);
    });
  const { nodes } = await source.gather();
  await Promise.all([readNode(""), ...(all ? nodes.map(readOther) : [])]);
  return { clients, gaps, startedMs };
}

type Totals = Omit<ClientLoad["parts"][number], "namespace">;

function totalsOf({ info: { requests, receivedBytes, sentBytes }, threadUs }: ClientLoad): Totals {
  return { requests, receivedBytes, sentBytes, threadUs };
}

function ratesOf(now: Totals, before: Totals | undefined, ms: number): Rates {
  const rate = (field: keyof Totals): number => (1_000 * Math.max(0, now[field] - (before?.[field] ?? 0))) / Math.max(1, ms);
  return {
    requestsPerSecond: rate("requests"),
    receivedBytesPerSecond: rate("receivedBytes"),
    sentBytesPerSecond: rate("sentBytes"),
    cpuSecondsPerSecond: rate("threadUs") / 1e6,
  };
}

/** Computes a client's rates. `elapsedMs` is the time since the earlier sample, which has `earlier`. */
function rateClient(client: ClientLoad, earlier: ClientLoad | undefined, elapsedMs: number): RatedClient {
  const { sinceMs } = client.info;
  // After a restart or failover, the session's age and totals start again.
  const before = earlier !== undefined && earlier.info.sinceMs < sinceMs ? earlier : undefined;
  if (before === undefined && sinceMs > elapsedMs) return { client, rates: null, byNamespace: new Map() };
  const ms = before === undefined ? elapsedMs : sinceMs - before.info.sinceMs;
  const requests = client.info.requests - (before?.info.requests ?? 0);
  const earlierParts = new Map(before?.parts.map((part) => [part.namespace, part]));
  // A renamed namespace looks new, but its totals are from before the earlier sample.
  const parts = client.parts.filter((part) => earlierParts.has(part.namespace) || part.requests <= requests);
  return {
    client,
    rates: ratesOf(totalsOf(client), before && totalsOf(before), ms),
    byNamespace: new Map(parts.map((part) => [part.namespace, ratesOf(part, earlierParts.get(part.namespace), ms)])),
  };
}

/** Estimates the cores that a client keeps busy in the cluster. */
export function loadOf({ cpuSecondsPerSecond, receivedBytesPerSecond, sentBytesPerSecond, requestsPerSecond }: Rates): number {
  const load =
    cpuSecondsPerSecond + (receivedBytesPerSecond + sentBytesPerSecond) * SECONDS_PER_BYTE + requestsPerSecond * SECONDS_PER_REQUEST;
  return load < IDLE_LOAD ? 0 : load;
}

/** The clients of the sample that was just taken, by falling `weight`. Among idle ones, the most recently active comes first. */
export function rankClients(now: ClientSample, before: ClientSample | null, weight = loadOf): RatedClient[] {
  const elapsedMs = before === null ? 0 : performance.now() - before.startedMs;
  const rated = [...now.clients].map(([session, client]) => rateClient(client, before?.clients.get(session), elapsedMs));
  const weigh = ({ rates }: RatedClient): number => (rates === null ? 0 : weight(rates));
  return rated.sort((a, b) => weigh(b) - weigh(a) || a.client.idleMs - b.client.idleMs);
}
