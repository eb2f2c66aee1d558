/** Probes and measures every transport between this machine and a storage node, for `kiseki transports`. */
import { randomBytes } from "node:crypto";
import type { CheckedSink } from "#client/transfer/chunk-node.ts";
import { type FabricPair, fabricPairs } from "#client/transfer/fabric-candidates.ts";
import { messageOf } from "#common/message-of.ts";
import { hasDevices } from "#common/process/system/kernel-devices.ts";
import type { FabricOptions } from "#common/protocol/fabric/options.ts";
import { FABRIC_PROVIDERS, type FabricProvider, providersOf, sourceOf, transportWords } from "#common/protocol/fabric/providers.ts";
import { CHUNK_ID_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { FabricOffer } from "#common/protocol/messages.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { withRoute } from "./with-route.ts";

const ROUND_TRIPS = 20;
const GETS = 8;
const TIMEOUT_MS = 10_000;

export interface ProbedTransport {
  /** The value for -o transport=. */
  readonly transport: string;
  /** The local device, or null. */
  readonly device: string | null;
  /** The node's device. null: not offered, or no node was asked. */
  readonly nodeDevice: string | null;
  /** The shortest of several round trips. */
  readonly roundTripMs: number | null;
  /** The throughput, measured with sequential whole chunks. */
  readonly bytesPerSecond: number | null;
  /** Whether `transport=auto` selects this transport. */
  readonly isChosen: boolean;
  /** Why the transport is unusable or not selected. Empty otherwise. */
  readonly reason: string;
}

/** Probes every transport. Without a client, lists only the local devices. */
export async function probeTransports(
  client: NodeClient | null,
  source: string | null,
  options: FabricOptions,
): Promise<ProbedTransport[]> {
  const offers = client === null ? [] : (await client.call("discover", {})).response.fabrics;
  const automatic = providersOf("auto", hasDevices).map(({ name }) => name);
  const rows: ProbedTransport[] = [];
  const chunk = client === null ? null : await storeChunk(client);
  try {
    let chosenRank: number | null = null;
    for (const [order, provider] of FABRIC_PROVIDERS.entries()) {
      for (const { rank, ...row } of await probeProvider(client, chunk, options, provider, order, source, offers)) {
        const isUsable = row.reason === "" && client !== null;
        if (isUsable && automatic.includes(provider.name)) chosenRank ??= rank;
        const isChosen = isUsable && rank === chosenRank;
        const reason = isUsable && !isChosen ? notChosen(provider, chosenRank !== null) : row.reason;
        for (const transport of transportWords(provider)) rows.push({ transport, ...row, isChosen, reason });
      }
    }
    const isTaken = chosenRank !== null;
    rows.push(await probeTls(client, chunk, isTaken));
  } finally {
    if (client !== null && chunk !== null) await client.call("chunkRelease", { ids: [chunk] });
  }
  return rows;
}

function notChosen({ isAutomatic }: FabricProvider, isTaken: boolean): string {
  return isAutomatic && isTaken ? "another fabric is preferred" : "only when it is named";
}

/** Uploads a test chunk. Nothing refers to it, so it is garbage collected. */
async function storeChunk(client: NodeClient): Promise<Uint8Array> {
  const id = new Uint8Array(randomBytes(CHUNK_ID_BYTES));
  await client.call("chunkPut", { id }, { body: [randomBytes(CHUNK_MAX_BYTES)], timeoutMs: TIMEOUT_MS });
  return id;
}

/** A sink that only counts bytes. */
class Counting implements CheckedSink {
  readonly length = CHUNK_MAX_BYTES;
  #bytes = 0;
  begin(): void {
    this.#bytes = 0;
  }
  write(bytes: Uint8Array): void {
    this.#bytes += bytes.length;
  }
  finish(): void {
    if (this.#bytes !== this.length) throw new Error(`received ${this.#bytes} bytes instead of ${this.length}`);
  }
}

type FabricRow = Omit<ProbedTransport, "transport" | "isChosen"> & { readonly rank: number };

/** One row for each candidate port, or a single row with the reason why there is none. */
async function probeProvider(
  client: NodeClient | null,
  chunk: Uint8Array | null,
  options: FabricOptions,
  provider: FabricProvider,
  order: number,
  source: string | null,
  offers: readonly FabricOffer[],
): Promise<FabricRow[]> {
  const { devices } = provider;
  const nothing = {
    device: null,
    nodeDevice: null,
    roundTripMs: null,
    bytesPerSecond: null,
    rank: 0,
  };
  if (devices !== null && !hasDevices(devices)) return [{ ...nothing, reason: "no such device" }];
  const rows: FabricRow[] = [];
  const libraries = new FabricLibraries("target", options);
  let pairs: FabricPair[];
  try {
    pairs = fabricPairs(libraries, provider, order, sourceOf(provider, source, client?.localAddress ?? null), offers);
  } catch (error) {
    return [{ ...nothing, reason: (error as Error).message }];
  }
  for (const pair of pairs) {
    const row = { ...nothing, rank: pair.rank };
    try {
      const device = libraries.devices(provider, pair.source)[0]?.domain;
      if (device === undefined) rows.push({ ...row, reason: "libfabric has no such provider here" });
      else if (client === null || chunk === null) rows.push({ ...row, device, reason: "" });
      else if (pair.domains.length === 0) rows.push({ ...row, device, reason: "the storage node does not offer it" });
      else rows.push({ ...row, device, ...(await probePair(client, chunk, pair, options)) });
    } catch (error) {
      rows.push({ ...row, reason: messageOf(error) });
    }
  }
  return rows;
}

type Measured = Pick<ProbedTransport, "nodeDevice" | "roundTripMs" | "bytesPerSecond" | "reason">;

/** Measures the path to the node's first reachable domain. */
async function probePair(
  client: NodeClient,
  chunk: Uint8Array,
  { provider, source, domains }: FabricPair,
  options: FabricOptions,
): Promise<Measured> {
  let reason = "";
  for (const domain of domains) {
    try {
      return await withRoute(client, { provider, source, domain }, options, async (path) => {
        const roundTripMs = await shortest(() => path.probe());
        const bytesPerSecond = await bandwidth(async () => {
          if ((await path.get(chunk, 0, new Counting(), TIMEOUT_MS, true)) === null) throw new Error("a transfer failed");
        });
        return { nodeDevice: domain, roundTripMs, bytesPerSecond, reason: "" };
      });
    } catch (error) {
      reason = messageOf(error);
    }
  }
  return { nodeDevice: domains[0] ?? null, roundTripMs: null, bytesPerSecond: null, reason };
}

async function probeTls(client: NodeClient | null, chunk: Uint8Array | null, isTaken: boolean): Promise<ProbedTransport> {
  const row = { transport: "tcp", device: null, nodeDevice: null, roundTripMs: null, bytesPerSecond: null };
  if (client === null || chunk === null) return { ...row, isChosen: false, reason: "" };
  const roundTripMs = await shortest(async () => {
    await client.call("discover", {});
  });
  const bytesPerSecond = await bandwidth(async () => {
    await client.call("chunkGet", { id: chunk, offset: 0, length: CHUNK_MAX_BYTES }, { bodyInto: new Counting(), timeoutMs: TIMEOUT_MS });
  });
  return { ...row, roundTripMs, bytesPerSecond, isChosen: !isTaken, reason: isTaken ? "a fabric is preferred" : "" };
}

async function shortest(once: () => Promise<void>): Promise<number> {
  let best = Number.POSITIVE_INFINITY;
  for (let i = 0; i < ROUND_TRIPS; i++) {
    const begin = performance.now();
    await once();
    best = Math.min(best, performance.now() - begin);
  }
  return best;
}

async function bandwidth(getChunk: () => Promise<void>): Promise<number> {
  await getChunk();
  const begin = performance.now();
  for (let i = 0; i < GETS; i++) await getChunk();
  return (GETS * CHUNK_MAX_BYTES) / ((performance.now() - begin) / 1_000);
}
