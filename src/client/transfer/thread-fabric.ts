/**
 * What a thread's paths to all servers share: one memory of slots, and one endpoint for each local port in use, which is usually one. Both
 * exist only while a path does, and do not grow with the number of servers.
 *
 * A server may still write to the slot of a transfer that has failed, so that slot is not reused until the server has lost its access.
 * ibverbs and tcp-direct end one server's access with its link. libfabric can only close the endpoint, so there the slots are quarantined,
 * and when they add up, all paths move to a new endpoint.
 */

import { type FabricProvider, fabricProvider, sourceOf } from "#common/protocol/fabric/providers.ts";
import type { FabricOffer } from "#common/protocol/messages.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import { FabricPump, type Pumped } from "#common/transport/rdma/fabric-pump.ts";
import type { MemoryRange } from "#common/transport/rdma/free-ranges.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { type MemoryRegion, PinningError, type TargetEndpoint, type TargetLink } from "#ffi/fabric-endpoint.ts";
import { candidatesOf, type FabricCandidate, type FabricChoice, type LocalPorts, offeredPairs } from "./fabric-candidates.ts";
import { SlotMemory } from "./slot-memory.ts";
import { TransferCounts } from "./transfer-counts.ts";
import type { TransferLog } from "./transfer-log.ts";

/** A transfer waits this long for a slot, which covers the slowest request to a healthy object store. */
const SLOT_WAIT_MS = 2_000;
/**
 * A transfer waits this long for a slot if RLIMIT_MEMLOCK has cut the memory. TLS then carries the rest, since waiting would limit the
 * transfers in flight.
 */
const SCARCE_SLOT_WAIT_MS = 20;
/** An endpoint is replaced when this part of the memory is quarantined. */
const QUARANTINE_MAX = 1 / 4;
/** Listing the local ports reads sysfs or asks the library, and hundreds of paths may open at once. */
const PORTS_VALID_MS = 5_000;

export interface RdmaSettings extends FabricChoice {
  /** The size of the memory, in whole chunks. It is smaller if that cannot be pinned. */
  readonly slots: number;
  /** The thread's number. */
  readonly worker: number;
  /** A time with which tests replace RdmaPath's BETTER_AFTER_MS. */
  readonly betterAfterMs?: number;
}

/** An endpoint, with the thread's memory registered. */
interface Port extends Pumped {
  readonly provider: FabricProvider;
  readonly source: string | null;
  readonly endpoint: TargetEndpoint;
  readonly region: MemoryRegion;
  readonly memory: SlotMemory;
  readonly links: Set<FabricLink>;
  readonly quarantined: MemoryRange[];
  /** Slots that wait for a server. */
  transfers: number;
  /** Whether the port takes no new links or transfers. */
  isWorn: boolean;
  readonly closed: PromiseWithResolvers<void>;
}

/** One server's access to the thread's memory. */
export interface FabricLink {
  readonly port: Port;
  readonly target: TargetLink;
  /** The slots that the server may use. */
  readonly slots: Set<MemoryRange>;
  /** The slots whose transfer has no outcome yet. */
  readonly inFlight: Set<MemoryRange>;
  /** Aborted when the link is closed, after which its memory must not be touched. */
  readonly gone: AbortController;
  /** Called when the link's path should close it as soon as it is idle. */
  readonly onWorn: () => void;
}

export class ThreadFabric {
  readonly settings: RdmaSettings;
  readonly counts: TransferCounts;
  readonly #log: TransferLog;
  readonly #libraries: FabricLibraries;
  readonly #pump: FabricPump;
  readonly #ports = new Set<Port>();
  #memory: SlotMemory | null = null;
  #slotWaitMs = SLOT_WAIT_MS;
  #openPaths = 0;
  readonly #places = new Map<string, { readonly atMs: number; readonly places: ReturnType<LocalPorts["places"]> }>();
  /** The last line about each server. */
  readonly #logged = new Map<string | null, string>();
  /** The servers whose paths use TLS, because their fabrics have failed. */
  readonly #failed = new Set<string | null>();

  /** @param loopFd see FabricPump */
  constructor(settings: RdmaSettings, loopFd: number | null, log: TransferLog, counts = new TransferCounts()) {
    this.settings = settings;
    this.counts = counts;
    this.#log = log;
    this.#libraries = new FabricLibraries("target", settings.options);
    this.#pump = new FabricPump(loopFd, () => this.#ports.values().filter(needsPolling));
  }

  /** The routes to a server with these offers, best first. Reasons why a provider has none are added to `problems`. */
  candidates(offers: readonly FabricOffer[], problems: string[]): FabricCandidate[] {
    const { providers, source, failed, worker } = this.settings;
    const ports = { places: (provider: FabricProvider, at: string | null) => this.#placesOf(provider, at) };
    const pairs = providers.flatMap((name, order) => offeredPairs(ports, name, order, source, offers, problems));
    return candidatesOf(pairs, failed, worker);
  }

  #placesOf(provider: FabricProvider, source: string | null): ReturnType<LocalPorts["places"]> {
    const known = this.#places.get(provider.name);
    if (known !== undefined && performance.now() - known.atMs < PORTS_VALID_MS) return known.places;
    const places = this.#libraries.places(provider, source);
    this.#places.set(provider.name, { atMs: performance.now(), places });
    return places;
  }

  /** Links the connected server to the memory, through the candidate's local port. @throws Error */
  async link(candidate: FabricCandidate, client: NodeClient, onWorn: () => void): Promise<FabricLink> {
    const provider = fabricProvider(candidate.provider);
    if (provider === null) throw new Error(`unknown fabric ${candidate.provider}`);
    const { localAddress, remoteIp } = client;
    const source = sourceOf(provider, candidate.source, localAddress);
    try {
      return this.#linkAt(this.#port(provider, source), remoteIp, onWorn);
    } catch (error) {
      // Each registration of the memory counts against RLIMIT_MEMLOCK.
      const leaving = [...this.#ports].filter(({ isWorn }) => isWorn);
      if (!(error instanceof PinningError) || leaving.length === 0) throw error;
      await Promise.all(leaving.map(({ closed }) => closed.promise));
      return this.#linkAt(this.#port(provider, source), remoteIp, onWorn);
    }
  }

  #linkAt(port: Port, remoteIp: string | null, onWorn: () => void): FabricLink {
    try {
      const target = port.endpoint.link(remoteIp);
      const link: FabricLink = { port, target, slots: new Set(), inFlight: new Set(), gone: new AbortController(), onWorn };
      port.links.add(link);
      return link;
    } finally {
      if (port.links.size === 0) this.#retire(port);
    }
  }

  #port(provider: FabricProvider, source: string | null): Port {
    const open = this.#ports.values().find((port) => !port.isWorn && port.provider === provider && port.source === source);
    if (open !== undefined) return open;
    const endpoint = this.#libraries.openTarget(provider, source);
    try {
      const state = { links: new Set<FabricLink>(), quarantined: [], transfers: 0, isWorn: false, closed: Promise.withResolvers<void>() };
      const port: Port = { provider, source, endpoint, onCompletion: () => undefined, ...this.#register(endpoint), ...state };
      this.#ports.add(port);
      return port;
    } catch (error) {
      endpoint.close();
      throw error;
    }
  }

  #register(endpoint: TargetEndpoint): Pick<Port, "memory" | "region"> {
    if (this.#memory !== null) return { memory: this.#memory, region: endpoint.register(this.#memory.mapped, "remote") };
    const wanted = this.settings.slots;
    for (let slots = wanted; ; slots = Math.floor(slots / 2)) {
      const memory = new SlotMemory(slots);
      try {
        const region = endpoint.register(memory.mapped, "remote");
        if (slots < wanted)
          this.#log(`${slots} of ${wanted} slots for the fabric can be pinned: raise ulimit -l (RLIMIT_MEMLOCK) for more`);
        this.#slotWaitMs = slots < wanted ? SCARCE_SLOT_WAIT_MS : SLOT_WAIT_MS;
        this.#memory = memory;
        return { memory, region };
      } catch (error) {
        memory.close();
        if (!(error instanceof PinningError) || slots <= 1) throw error;
      }
    }
  }

  /** A slot for one transfer. null: none became free in time, or the link has closed. */
  async take(link: FabricLink, bytes: number, waitMaxMs: number): Promise<MemoryRange | null> {
    const { port } = link;
    if (link.gone.signal.aborted) return null;
    const slot = await port.memory.take(bytes, Math.min(this.#slotWaitMs, waitMaxMs));
    if (slot === null) {
      // Even a few quarantined slots can leave no gap for a whole chunk.
      for (const each of this.#ports) if (each.quarantined.length > 0) wear(each);
      return null;
    }
    if (link.gone.signal.aborted) {
      port.memory.release(slot);
      return null;
    }
    link.slots.add(slot);
    link.inFlight.add(slot);
    port.transfers++;
    if (!port.endpoint.isPassive) this.#pump.kick();
    return slot;
  }

  /** Ends a slot's transfer. Unless the server is known to be `done` with it, the slot stays the link's. */
  release(link: FabricLink, slot: MemoryRange, isDone: boolean): void {
    if (!link.inFlight.delete(slot)) return;
    link.port.transfers--;
    if (!isDone) return;
    link.slots.delete(slot);
    link.port.memory.release(slot);
  }

  /** Whether the memory changes only while this thread polls, so that it can use received bytes in place. */
  get isStill(): boolean {
    return this.#ports.values().every(({ endpoint }) => endpoint.writesOnlyInPoll === true);
  }

  /** Closes a link. Its requests fail at once. */
  unlink(link: FabricLink): void {
    const { port, slots, inFlight } = link;
    if (!port.links.delete(link)) return;
    port.transfers -= inFlight.size;
    inFlight.clear();
    link.gone.abort();
    if (revoke(link.target)) for (const slot of slots) port.memory.release(slot);
    else for (const slot of slots) port.quarantined.push(slot);
    if (port.links.size === 0) this.#retire(port);
    else if (port.quarantined.reduce((sum, { bytes }) => sum + bytes, 0) >= QUARANTINE_MAX * port.memory.mapped.length) wear(port);
  }

  /** Closes a port without links, when the provider can do so safely. */
  #retire(port: Port): void {
    port.isWorn = true;
    if (port.provider.settleMs === 0) this.#close(port);
    else {
      this.#pump.kick();
      setTimeout(() => this.#close(port), port.provider.settleMs);
    }
  }

  #close(port: Port): void {
    this.#ports.delete(port);
    port.closed.resolve();
    try {
      port.endpoint.close();
    } catch {
      // The endpoint may still write, so its memory stays mapped, and gets no new port.
      if (this.#memory === port.memory) this.#memory = null;
      for (const other of this.#ports) wear(other);
      return;
    }
    for (const slot of port.quarantined) port.memory.release(slot);
    if (this.#ports.size > 0 || this.#memory !== port.memory) return;
    this.#memory = null;
    port.memory.close();
  }

  /** A path has opened. */
  opened({ port }: FabricLink, server: string | null): void {
    this.#openPaths++;
    this.counts.isOpen = true;
    this.forgetFailure(server);
    this.counts.provider = port.provider.name;
    const line = `bodies go over the fabric ${port.provider.name} (${port.endpoint.device.domain})`;
    // One line stands for all servers that never had a problem.
    if (!this.#logged.has(server) && this.#logged.values().some((other) => other === line)) return;
    this.report(server, line, "info");
  }

  /** A path that had opened has closed. */
  closed(): void {
    this.counts.isOpen = --this.#openPaths > 0;
  }

  /** Records and logs that the path to a server uses TLS, because no fabric works. */
  fallBack(server: string | null, line: string): void {
    this.#failed.add(server);
    this.counts.hasFailedPath = true;
    this.report(server, line);
  }

  /** Call it when the path to a server has opened, or its connection has ended. */
  forgetFailure(server: string | null): void {
    this.#failed.delete(server);
    this.counts.hasFailedPath = this.#failed.size > 0;
  }

  /** Logs a line about a chunk server, or the owner (null), unless it repeats the last one. */
  report(server: string | null, line: string, level?: "info"): void {
    if (this.#logged.get(server) !== line) this.#log(server === null ? line : `chunk server ${server}: ${line}`, level);
    this.#logged.set(server, line);
  }

  /** Resolves when all endpoints and memory are released. All paths must be closed. */
  async close(): Promise<void> {
    await Promise.all([...this.#ports].map(({ closed }) => closed.promise));
    this.#pump.close();
  }
}

/** Whether the port must be polled, so that the server's transfers, or a retired port's last connections, make progress. */
function needsPolling({ endpoint, transfers, links }: Port): boolean {
  return !endpoint.isPassive && (transfers > 0 || links.size === 0);
}

function wear(port: Port): void {
  if (port.isWorn) return;
  port.isWorn = true;
  for (const { onWorn } of [...port.links]) onWorn();
}

/** Returns whether the server has lost its access. */
function revoke(target: TargetLink): boolean {
  try {
    target.revoke?.();
    return target.revoke !== undefined;
  } catch {
    return false;
  }
}
