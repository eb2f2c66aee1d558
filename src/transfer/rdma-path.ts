/**
 * The client's side of chunk transfers over a fabric, one for each chunk Worker's connection. The node reads and writes encrypted bytes in
 * this path's memory slots. Requests, responses and the MACs of uploads stay in TLS. The slots are untrusted: a download is copied and then
 * authenticated, and an upload is checked by its MAC. After a fabric failure, the caller repeats the request over TLS.
 */

import { messageOf } from "../message-of.ts";
import { NodeError, TransportError } from "../protocol/errors.ts";
import { BodyMac } from "../protocol/fabric/body-mac.ts";
import type { FabricOptions } from "../protocol/fabric/options.ts";
import { fabricProvider, sourceOf } from "../protocol/fabric/providers.ts";
import { BLOCK_BYTES, TAG_BYTES } from "../protocol/limits.ts";
import { FabricLibraries } from "../transport/rdma/fabric-libraries.ts";
import { FabricPump } from "../transport/rdma/fabric-pump.ts";
import type { NodeClient } from "../transport/rpc-client/node-client.ts";
import type { CheckedSink } from "./chunk-node.ts";
import type { FabricCandidate } from "./fabric-candidates.ts";
import { closePath, type OpenPath, openPath, SLOT_BYTES } from "./open-path.ts";
import { TransferCounts } from "./transfer-counts.ts";

/** Below this a body in TLS is as fast. */
const BODY_MIN_BYTES = 2 * BLOCK_BYTES;
/** One encrypted block. A download starts at a block boundary, so each block is decrypted in one call. */
const PART_BYTES = BLOCK_BYTES + TAG_BYTES;
/** Timeout for opening a path, and for its probe transfer. */
const PROBE_MS = 3_000;
const PROBE_BYTES = 64 * 1024;
/** Exponential backoff after a path fails. */
const BACKOFF_FIRST_MS = 1_000;
const BACKOFF_MAX_MS = 60_000;
/** A slot whose transfer got no response may still be written to, and is quarantined. Beyond this many, the path is reopened. */
const QUARANTINED_MAX = 4;
/** After a fallback to a worse candidate, the better ones are retried after this long. */
const BETTER_AFTER_MS = 60_000;

export interface RdmaSettings {
  /** Best first. */
  readonly candidates: readonly FabricCandidate[];
  /** The wanted number of slots. Fewer are used if their memory cannot be pinned. */
  readonly slots: number;
  readonly options?: FabricOptions;
  /** For tests: instead of BETTER_AFTER_MS. */
  readonly betterAfterMs?: number;
}

export class RdmaPath {
  readonly #counts: TransferCounts;
  readonly #client: NodeClient;
  readonly #settings: RdmaSettings;
  readonly #log: (message: string) => void;
  #libraries: FabricLibraries | null = null;
  #path: OpenPath | null = null;
  #opening = false;
  #backoffMs = BACKOFF_FIRST_MS;
  #suspendedUntilMs = 0;
  /** When to try the better ones again. */
  #betterAtMs = 0;
  #closed = false;
  /** Paths that need polling. */
  readonly #waitedFor = new Set<OpenPath>();
  #lastLogged = "";
  /** Why the last open failed. */
  #problem = "it was closed";
  readonly #retiring = new Set<Promise<void>>();
  readonly #pump: FabricPump;
  readonly #scratch = new Uint8Array(PART_BYTES);

  /** @param loopFd see FabricPump */
  constructor(
    client: NodeClient,
    settings: RdmaSettings,
    loopFd: number | null,
    log: (message: string) => void,
    counts = new TransferCounts(),
  ) {
    this.#counts = counts;
    this.#pump = new FabricPump(loopFd, () => this.#waitedFor);
    this.#client = client;
    this.#settings = settings;
    this.#log = log;
  }

  get isOpen(): boolean {
    return this.#path !== null;
  }

  /** Reopens the path, since the node does not keep it across connections. */
  connected(): void {
    this.#drop();
    void this.#open();
  }

  disconnected(): void {
    this.#drop();
  }

  /** Reads into the sink. Returns null if the caller must use TLS instead. @throws NodeError, TransportError */
  async get(id: Uint8Array, offset: number, into: CheckedSink, timeoutMs: number): Promise<number | null> {
    const slot = this.#take(into.length);
    if (slot === null) return null;
    const { path, at } = slot;
    try {
      const call = this.#client.call("rdmaGet", { id, offset, length: into.length, at }, { timeoutMs, signal: path.gone.signal });
      const { totalBytes, placed } = (await call).response;
      into.begin();
      // A dropped path's memory is unmapped.
      path.gone.signal.throwIfAborted();
      const body = path.memory.bytes.subarray(at, at + placed);
      if (path.endpoint.writesOnlyInPoll === true) into.write(body);
      else this.#writeCopy(body, into);
      into.finish();
      this.#carried(path, at, placed);
      return totalBytes;
    } catch (error) {
      return this.#failed(path, at, error);
    }
  }

  /** With RDMA the node, or anyone on the fabric, can write to the slot at any time, so decrypt a copy. */
  #writeCopy(body: Uint8Array, into: CheckedSink): void {
    for (let done = 0; done < body.length; done += PART_BYTES) {
      const part = this.#scratch.subarray(0, Math.min(PART_BYTES, body.length - done));
      part.set(body.subarray(done, done + part.length));
      into.write(part);
    }
  }

  /** See ChunkNode. */
  beginMac(bytes: number): BodyMac | null {
    return this.#path === null || bytes < BODY_MIN_BYTES ? null : newMac(this.#path);
  }

  /** Stores an encrypted chunk. Returns false if the caller must use TLS instead. @throws NodeError, TransportError */
  async put(id: Uint8Array, sealed: Uint8Array, timeoutMs: number, begun: BodyMac | null = null): Promise<boolean> {
    const slot = this.#take(sealed.length);
    if (slot === null) return false;
    const { path, at } = slot;
    const endLoan = path.endpoint.lend?.(at, sealed);
    try {
      // Compute the MAC over the private copy, not the exposed slot.
      const mac = begun?.key === path.macKey ? begun : newMac(path).add(sealed);
      if (endLoan === undefined) path.memory.bytes.set(sealed, at);
      const body = { at, bytes: sealed.length, counter: mac.counter, mac: mac.finish() };
      await this.#client.call("rdmaPut", { id, body }, { timeoutMs, signal: path.gone.signal });
      this.#carried(path, at, sealed.length);
      return true;
    } catch (error) {
      return this.#failed(path, at, error) !== null;
    } finally {
      endLoan?.();
    }
  }

  #take(bytes: number): { path: OpenPath; at: number } | null {
    if (bytes < BODY_MIN_BYTES || bytes > SLOT_BYTES) return null;
    this.#leaveForBetter();
    const path = this.#path;
    if (path === null) {
      if (!this.#opening && performance.now() >= this.#suspendedUntilMs) void this.#open();
      return null;
    }
    const at = path.free.pop();
    if (at === undefined) return null;
    this.#use(path);
    return { path, at };
  }

  /** Drops an idle fallback path after a while, so that the best one is retried. */
  #leaveForBetter(): void {
    const path = this.#path;
    if (path === null || path.candidate === this.#settings.candidates[0]) return;
    if (path.inUse === 0 && performance.now() >= this.#betterAtMs) this.#drop();
  }

  /** Keeps the endpoint polled, so that the node's transfers make progress. */
  #use(path: OpenPath): void {
    path.inUse++;
    if (path.endpoint.isPassive) return;
    this.#waitedFor.add(path);
    this.#pump.kick();
  }

  #unuse(path: OpenPath): void {
    path.inUse--;
    if (path.inUse === 0 && !path.isRetired) this.#waitedFor.delete(path);
  }

  #carried(path: OpenPath, at: number, bytes: number): void {
    this.#unuse(path);
    path.free.push(at);
    this.#counts.byFabric(bytes);
    this.#backoffMs = BACKOFF_FIRST_MS;
  }

  /** Rethrows errors about the chunk. Returns null after a fabric error, so that the request falls back to TLS. */
  #failed(path: OpenPath, at: number, error: unknown): null {
    this.#unuse(path);
    if (error instanceof NodeError && error.code !== "fabric") {
      path.free.push(at);
      throw error;
    }
    this.#counts.fellBack();
    // The transfer may still be in flight, so the slot cannot be reused.
    path.quarantined++;
    if (path.gone.signal.aborted) return null;
    if (error instanceof TransportError && error.kind !== "timeout") throw error;
    if (error instanceof NodeError || path.quarantined > QUARANTINED_MAX || !(error instanceof TransportError)) this.#suspend(path, error);
    return null;
  }

  /** Drops a failed path, and tries the next candidate or backs off. Only the first of concurrent failures counts. */
  #suspend(path: OpenPath, error: unknown): void {
    if (this.#path !== path) return;
    this.#drop();
    const failed = `the fabric ${nameOf(path.candidate)} failed: ${textOf(error)}`;
    const next = this.#settings.candidates.indexOf(path.candidate) + 1;
    if (next < this.#settings.candidates.length) {
      this.#logOnce(`${failed}; trying the next one`);
      void this.#open(next);
    } else {
      this.#logOnce(`bodies go by TLS for ${this.#backoffMs / 1000} s, ${failed}`);
      this.#backOff();
    }
  }

  #backOff(): void {
    this.#suspendedUntilMs = performance.now() + this.#backoffMs;
    this.#backoffMs = Math.min(BACKOFF_MAX_MS, 2 * this.#backoffMs);
  }

  /** Logs a message unless it repeats the last one. */
  #logOnce(message: string): void {
    if (message === this.#lastLogged) return;
    this.#lastLogged = message;
    this.#log(message);
  }

  /** Opens the path now. Returns null on success, else the reason. */
  async tryOnce(): Promise<string | null> {
    await this.#open();
    return this.isOpen ? null : this.#problem;
  }

  /** Runs the probe transfer. No other transfer may be in flight. @throws NodeError, TransportError, Error */
  async probe(): Promise<void> {
    if (this.#path === null) throw new Error("the path is closed");
    await this.#tryBothWays(this.#path);
  }

  /** Opens the first working candidate, starting at index `from`. */
  async #open(from = 0): Promise<void> {
    if (this.#opening || this.#closed) return;
    this.#opening = true;
    const problems: string[] = [];
    for (const candidate of this.#settings.candidates.slice(from)) {
      const problem = await this.#openOne(candidate);
      if (problem === null || this.#closed) break;
      problems.push(problem);
    }
    this.#opening = false;
    if (this.#path !== null || this.#closed) return;
    this.#problem = problems.join("; ");
    this.#logOnce(`bodies go by TLS, no fabric can be used: ${this.#problem}`);
    this.#backOff();
  }

  /** Returns null on success, else the reason. */
  async #openOne(candidate: FabricCandidate): Promise<string | null> {
    let path: OpenPath | null = null;
    try {
      path = this.#openEndpoint(candidate);
      await this.#introduce(path);
      if (this.#closed) throw new Error("closed");
      this.#path = path;
      this.#counts.isOpen = true;
      this.#betterAtMs = performance.now() + (this.#settings.betterAfterMs ?? BETTER_AFTER_MS);
      this.#logOnce(`bodies go over the fabric ${candidate.provider} (${path.endpoint.device.domain})`);
      return null;
    } catch (error) {
      if (path !== null) this.#retire(path);
      return `${nameOf(candidate)}: ${textOf(error)}`;
    }
  }

  #openEndpoint(candidate: FabricCandidate): OpenPath {
    const { provider } = candidate;
    const kind = fabricProvider(provider);
    if (kind === null) throw new Error(`unknown fabric ${provider}`);
    this.#libraries ??= new FabricLibraries("target", this.#settings.options);
    const source = sourceOf(kind, candidate.source, this.#client.localAddress);
    const endpoint = this.#libraries.openTarget(kind, source, this.#client.remoteIp);
    return openPath(endpoint, candidate, this.#settings.slots, this.#log);
  }

  /** Announces the memory to the node, and probes it in both directions. */
  async #introduce(path: OpenPath): Promise<void> {
    const { endpoint, memory, region, macKey } = path;
    const { provider, domain } = path.candidate;
    const word = (value: bigint) => {
      const bytes = new Uint8Array(8);
      new DataView(bytes.buffer).setBigUint64(0, value);
      return bytes;
    };
    const memoryOf = { base: word(region.base), key: word(region.key), bytes: memory.length, macKey };
    this.#use(path);
    try {
      const call = this.#client.call("rdmaOpen", { provider, domain, name: endpoint.name, ...memoryOf }, { timeoutMs: PROBE_MS });
      await endpoint.accept((await call).response.name);
      await this.#tryBothWays(path);
    } finally {
      this.#unuse(path);
    }
  }

  /** Sends 64 KiB there and back through the first slot. @throws NodeError, TransportError; Error if the bytes differ */
  async #tryBothWays(path: OpenPath): Promise<void> {
    const { memory, macKey } = path;
    this.#use(path);
    try {
      const sent = crypto.getRandomValues(memory.bytes.subarray(0, PROBE_BYTES));
      const counter = ++path.counter;
      const body = { at: 0, bytes: PROBE_BYTES, counter, mac: new BodyMac(macKey, counter).add(sent).finish() };
      await this.#client.call("rdmaProbe", body, { timeoutMs: PROBE_MS });
      if (Buffer.compare(sent, memory.bytes.subarray(PROBE_BYTES, 2 * PROBE_BYTES)) !== 0)
        throw new Error("the probe returned different bytes than were sent");
    } finally {
      this.#unuse(path);
    }
  }

  #drop(): void {
    const path = this.#path;
    this.#path = null;
    if (path === null) return;
    this.#counts.isOpen = false;
    path.gone.abort();
    this.#retire(path);
  }

  /** Closes it when the provider can do so safely. */
  #retire(path: OpenPath): void {
    const end = (): void => {
      this.#waitedFor.delete(path);
      closePath(path);
    };
    const settleMs = fabricProvider(path.candidate.provider)?.settleMs ?? 0;
    if (settleMs === 0) {
      end();
      return;
    }
    path.isRetired = true;
    this.#waitedFor.add(path);
    this.#pump.kick();
    const retiring = Bun.sleep(settleMs).then(() => {
      end();
      this.#retiring.delete(retiring);
    });
    this.#retiring.add(retiring);
  }

  /** Resolves when all endpoints and memory are released. */
  async close(): Promise<void> {
    this.#closed = true;
    this.#drop();
    await Promise.all(this.#retiring);
  }
}

/** Probes the fabric between this machine and the node. Returns null if it works, else the reason. */
export async function probeFabric(client: NodeClient, settings: RdmaSettings, loopFd: number | null): Promise<string | null> {
  const path = new RdmaPath(client, settings, loopFd, () => undefined);
  try {
    return await path.tryOnce();
  } finally {
    await path.close();
  }
}

function nameOf({ provider, source }: FabricCandidate): string {
  return source === null ? provider : `${provider} (${source})`;
}

function textOf(error: unknown): string {
  return messageOf(error);
}

function newMac(path: OpenPath): BodyMac {
  return new BodyMac(path.macKey, ++path.counter);
}
