/** A Worker that owns the node's endpoints, and transfers data between the node's buffers and clients' memory. */

import { discard } from "#common/discard.ts";
import { messageOf } from "#common/message-of.ts";
import { findEventLoopFd } from "#common/process/system/event-loop-fd.ts";
import { type FabricProvider, fabricProvider } from "#common/protocol/fabric/providers.ts";
import { FABRICS_MAX } from "#common/protocol/limits.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import { FabricPump, type Pumped } from "#common/transport/rdma/fabric-pump.ts";
import type { InitiatorEndpoint, MemoryRegion } from "#ffi/fabric-endpoint.ts";
import { asPointer, close } from "#ffi/libc/libc.ts";
import type { BufferMemory, FromRdmaWorker, ToRdmaWorker, Transfer } from "./messages.ts";

declare const self: Worker;

/** Transfers of one endpoint at a time. */
const OPERATIONS = 64;
/** Idle endpoints are polled this often, because a provider closes dead peers' connections only when polled. */
const IDLE_POLL_MS = 1_000;

class OpenEndpoint implements Pumped {
  readonly endpoint: InitiatorEndpoint;
  /** The registered memory segments, by address. */
  readonly segments = new Map<number, MemoryRegion>();
  /** The running transfers, by the number of their operation. */
  readonly running = new Map<number, Transfer>();
  readonly free = Array.from({ length: OPERATIONS }, (_, i) => i);

  constructor(endpoint: InitiatorEndpoint) {
    this.endpoint = endpoint;
  }

  /** @throws Error */
  register({ address, bytes }: BufferMemory): void {
    this.segments.set(address, this.endpoint.register({ address: asPointer(address), length: bytes }, "local"));
  }

  readonly onCompletion = (operation: number, error: Error | null): void => {
    const transfer = this.running.get(operation);
    if (transfer === undefined) return;
    this.running.delete(operation);
    this.free.push(operation);
    finish(transfer, error?.message ?? null);
  };
}

interface Peer {
  readonly at: OpenEndpoint;
  readonly address: bigint;
}

/** The endpoints by provider, then by domain: a machine may have several adapters that are equally good. */
const endpoints = new Map<string, Map<string, OpenEndpoint>>();
const peers = new Map<number, Peer>();
/** Transfers that wait for a free operation. */
const waiting: Transfer[] = [];

function send(message: FromRdmaWorker): void {
  self.postMessage(message);
}

function finish({ job, file }: Transfer, error: string | null): void {
  if (file !== undefined) close(file.fd);
  send({ kind: "done", job, error });
}

/** @returns its domain @throws Error */
function openAt(libraries: FabricLibraries, provider: FabricProvider, source: string | null, port: number, memory: BufferMemory): string {
  const endpoint = libraries.openInitiator(provider, source, OPERATIONS, port);
  try {
    const opened = new OpenEndpoint(endpoint);
    opened.register(memory);
    const domains = endpoints.get(provider.name) ?? new Map<string, OpenEndpoint>();
    endpoints.set(provider.name, domains.set(endpoint.device.domain, opened));
    return endpoint.device.domain;
  } catch (error) {
    endpoint.close();
    throw error;
  }
}

function* allEndpoints(): Generator<OpenEndpoint> {
  for (const domains of endpoints.values()) yield* domains.values();
}

function start({ providers, memory }: Extract<ToRdmaWorker, { kind: "start" }>): void {
  const opened: { provider: string; domain: string }[] = [];
  const failed: { provider: string; reason: string }[] = [];
  const attempt = (provider: string, open: () => void): void => {
    try {
      open();
    } catch (error) {
      failed.push({ provider, reason: messageOf(error) });
    }
  };
  for (const { name, source, options, port = 0 } of providers) {
    attempt(name, () => {
      const libraries = new FabricLibraries("initiator", options);
      const provider = providerToOpen(libraries, name);
      if (endpoints.has(provider.name)) return;
      for (const place of libraries.places(provider, source).filter(({ order }) => order === 0)) {
        // One adapter that fails leaves the others usable.
        attempt(name, () => {
          if (opened.length >= FABRICS_MAX) throw new Error(`a node offers at most ${FABRICS_MAX} endpoints`);
          opened.push({ provider: provider.name, domain: openAt(libraries, provider, place.source, port, memory) });
        });
      }
    });
  }
  send({ kind: "started", opened, failed });
}

/** @throws Error */
function providerToOpen(libraries: FabricLibraries, name: string): FabricProvider {
  const provider = fabricProvider(name);
  if (provider === null) throw new Error("unknown fabric provider");
  return provider.substitute === undefined || libraries.hasProvider(provider) ? provider : providerToOpen(libraries, provider.substitute);
}

function admit({ id, provider, domain, name }: Extract<ToRdmaWorker, { kind: "peer" }>): void {
  const at = endpoints.get(provider)?.get(domain);
  try {
    if (at === undefined) throw new Error("the fabric endpoint is closed");
    const inserted = at.endpoint.insert(name);
    peers.set(id, { at, address: inserted.peer });
    send({ kind: "response", id, name: inserted.name, error: null });
  } catch (error) {
    send({ kind: "response", id, error: messageOf(error) });
  }
}

/** Registers memory with all endpoints or none. Returns null on success, else the reason. */
function register(memory: BufferMemory): string | null {
  try {
    for (const endpoint of allEndpoints()) endpoint.register(memory);
    return null;
  } catch (error) {
    deregister(memory);
    return messageOf(error);
  }
}

function deregister({ address }: BufferMemory): void {
  for (const { segments } of allEndpoints()) {
    segments.get(address)?.close();
    segments.delete(address);
  }
}

/** Returns false if the endpoint's queue is full. @throws Error */
function startOperation(operation: number, peer: Peer, { direction, segment, offset, file, bytes, address, key }: Transfer): boolean {
  const { endpoint, segments } = peer.at;
  const buffers = segments.get(segment) as MemoryRegion;
  if (direction === "fetch") return endpoint.read(operation, buffers, offset, bytes, peer.address, address, key);
  if (file === undefined) return endpoint.write(operation, buffers, offset, bytes, peer.address, address, key);
  if (endpoint.writeFile === undefined) throw new Error("the fabric cannot send files");
  return endpoint.writeFile(operation, file, bytes, peer.address, address, key);
}

function begin(transfer: Transfer): void {
  const peer = peers.get(transfer.peer);
  if (peer === undefined) {
    finish(transfer, "the peer has disconnected");
    return;
  }
  const { running, free } = peer.at;
  const operation = free.pop();
  if (operation === undefined) {
    waiting.push(transfer);
    return;
  }
  let isStarted = false;
  try {
    isStarted = startOperation(operation, peer, transfer);
  } catch (error) {
    free.push(operation);
    finish(transfer, messageOf(error));
    return;
  }
  if (isStarted) running.set(operation, transfer);
  else {
    free.push(operation);
    waiting.push(transfer);
  }
}

/** Endpoints with work in progress. A connection that is being set up also advances only when its endpoint is polled. */
function busy(): Set<OpenEndpoint> {
  const found = new Set([...allEndpoints()].filter(({ running }) => running.size > 0));
  for (const { peer } of waiting) {
    const at = peers.get(peer)?.at;
    if (at !== undefined) found.add(at);
  }
  return found;
}

function beginWaiting(): void {
  for (const transfer of waiting.splice(0)) begin(transfer);
}

function pollAll(): void {
  for (const { endpoint, onCompletion } of allEndpoints()) endpoint.poll(onCompletion);
}

const pump = new FabricPump(findEventLoopFd(), busy, beginWaiting, guarded);
const idlePoll = setInterval(() => guarded(pollAll), IDLE_POLL_MS);

function stop(reason: string): void {
  clearInterval(idlePoll);
  for (const [name, domains] of endpoints) {
    // An endpoint that cannot be closed safely at once is left to the process's exit.
    if ((fabricProvider(name)?.settleMs ?? 0) > 0) continue;
    for (const { endpoint } of domains.values()) {
      try {
        endpoint.close();
      } catch (error) {
        // The thread ends.
        discard(error);
      }
    }
  }
  endpoints.clear();
  peers.clear();
  waiting.length = 0;
  send({ kind: "stopped", reason });
}

/** Closes the endpoints after an exception: the next thread needs their ports, and clients must not wait for them. */
function guarded(work: () => void): void {
  try {
    work();
  } catch (error) {
    stop(messageOf(error));
  }
}

self.onmessage = ({ data }: MessageEvent<ToRdmaWorker>): void => guarded(() => handle(data));

function handle(data: ToRdmaWorker): void {
  switch (data.kind) {
    case "start":
      start(data);
      break;
    case "register":
      send({ kind: "response", id: data.id, error: register(data.memory) });
      break;
    case "deregister":
      deregister(data.memory);
      send({ kind: "response", id: data.id, error: null });
      break;
    case "peer":
      admit(data);
      break;
    case "forget": {
      const peer = peers.get(data.id);
      peers.delete(data.id);
      try {
        peer?.at.endpoint.remove(peer.address);
      } catch (error) {
        // The unused entry stays in the address vector.
        discard(error);
      }
      break;
    }
    case "transfer":
      begin(data);
      pump.kick();
      break;
    case "stop":
      stop("it was stopped");
      break;
  }
}
