/**
 * The node's side of RDMA chunk transfers. Only the node starts transfers: it reads an upload from the client's memory into its own buffer,
 * and writes a download into the client's memory. This file manages buffers and peers on the main thread, and rdma-worker.ts moves the
 * data.
 */
import { closeSync } from "node:fs";
import type { FileRange } from "../../../ffi/fabric-endpoint.ts";
import { MappedMemory, preferHugePages } from "../../../ffi/libc/memory.ts";
import { NodeError } from "../../protocol/errors.ts";
import { BodyMac } from "../../protocol/fabric/body-mac.ts";
import { fabricProvider, TCP_DIRECT } from "../../protocol/fabric/providers.ts";
import { CHUNK_MAX_BYTES, KIB } from "../../protocol/limits.ts";
import type { FabricOffer, RdmaBody, RequestOf, ResponseOf } from "../../protocol/messages.ts";
import { workerUrl } from "../../worker-url.ts";
import type { ChunkStore } from "../chunks/chunk-store.ts";
import { DiskSlots, type TenantSlots } from "../chunks/disk-slots.ts";
import type { FromRdmaWorker, ProviderStart, ToRdmaWorker } from "./messages.ts";

/** An encrypted chunk, a store's trailer, and a page at either end for reads with O_DIRECT. */
const BUFFER_BYTES = CHUNK_MAX_BYTES + 16 * KIB;
/** 96 MiB in total. One tenant may use at most a third. */
const BUFFERS = 24;
const BUFFERS_PER_TENANT = 8;
/** A transfer takes a millisecond. After this timeout the client falls back to TLS; the buffer stays in use until the fabric is done. */
const TRANSFER_MS = 5_000;
/** The Worker has this long to open its endpoints. */
const START_MS = 30_000;
const STOP_MS = 2_000;

export interface RdmaLogger {
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
}

interface Job {
  readonly resolve: () => void;
  readonly reject: (error: NodeError) => void;
  readonly timer: ReturnType<typeof setTimeout>;
}

/** A borrowed buffer. */
interface TransferBuffer {
  readonly offset: number;
  readonly bytes: Uint8Array;
}

export class RdmaService {
  readonly #worker: Worker;
  readonly #memory: MappedMemory;
  readonly #logger: RdmaLogger;
  readonly #free: number[] = Array.from({ length: BUFFERS }, (_, i) => i);
  readonly #slots = new DiskSlots(BUFFERS, BUFFERS_PER_TENANT);
  readonly #tenants = new Map<string, TenantSlots>();
  readonly #jobs = new Map<number, Job>();
  /** Peers that the Worker is setting up. */
  readonly #admissions = new Map<number, PromiseWithResolvers<Uint8Array>>();
  /** Callbacks that free the buffers of timed-out transfers once the fabric is done. */
  readonly #late = new Map<number, () => void>();
  #lastJob = 0;
  #lastPeer = 0;
  #offers: FabricOffer[] = [];
  readonly #started = Promise.withResolvers<void>();
  readonly #stopped = Promise.withResolvers<void>();

  private constructor(logger: RdmaLogger) {
    this.#logger = logger;
    this.#memory = new MappedMemory(BUFFERS * BUFFER_BYTES);
    // The disk reads and writes these buffers directly, and is faster with few segments.
    preferHugePages(this.#memory.bytes.buffer);
    this.#worker = new Worker(workerUrl("node/fabric/rdma-worker.ts"));
    this.#worker.addEventListener("message", ({ data }: MessageEvent<FromRdmaWorker>) => this.#onMessage(data));
    this.#worker.addEventListener("error", (event) => this.#lost(event.message));
  }

  /** Opens an endpoint for each available provider; null if there is none. */
  static async start(providers: readonly ProviderStart[], logger: RdmaLogger): Promise<RdmaService | null> {
    const service = new RdmaService(logger);
    const { address, length } = service.#memory;
    service.#send({ kind: "start", providers, memory: { address, bytes: length } });
    const timer = setTimeout(() => {
      logger.warn({}, `no fabric has opened within ${START_MS / 1000} s: all transfers use TLS until the node is restarted`);
      service.#started.resolve();
    }, START_MS);
    await service.#started.promise;
    clearTimeout(timer);
    if (service.#offers.length > 0) return service;
    await service.stop();
    return null;
  }

  /** Best first. */
  get offers(): readonly FabricOffer[] {
    return this.#offers;
  }

  /** Sets up one connection's client memory, and returns the name that the client must accept. @throws NodeError "fabric" */
  async open(request: RequestOf<"rdmaOpen">, tenant: string): Promise<{ peer: RdmaPeer; name: Uint8Array }> {
    const { provider } = request;
    const offer = this.#offers.find((each) => each.provider === provider && (request.domain === "" || each.domain === request.domain));
    if (offer === undefined)
      throw new NodeError("fabric", `this node has no fabric ${fabricProvider(request.provider)?.name ?? "of that name"}`);
    const id = ++this.#lastPeer;
    const name = await this.#admit({ kind: "peer", id, provider, domain: offer.domain, name: request.name });
    let slots = this.#tenants.get(tenant);
    if (slots === undefined) {
      slots = this.#slots.tenant();
      this.#tenants.set(tenant, slots);
    }
    return { peer: new RdmaPeer(this, id, request, slots), name };
  }

  async #admit(message: Extract<ToRdmaWorker, { kind: "peer" }>): Promise<Uint8Array> {
    const { id } = message;
    const admission = Promise.withResolvers<Uint8Array>();
    this.#admissions.set(id, admission);
    const timer = setTimeout(() => {
      admission.reject(new NodeError("fabric", "the fabric does not respond"));
      this.forget(id);
    }, TRANSFER_MS);
    try {
      this.#send(message);
      return await admission.promise;
    } finally {
      clearTimeout(timer);
      this.#admissions.delete(id);
    }
  }

  /** For RdmaPeer. */
  forget(id: number): void {
    this.#send({ kind: "forget", id });
  }

  /** For RdmaPeer: `use` has a buffer, within its tenant's share. */
  async withBuffer<T>(slots: TenantSlots, use: (buffer: TransferBuffer, pending: (job: number) => void) => Promise<T>): Promise<T> {
    return await slots.use(async () => {
      const index = this.#free.pop();
      // Timed-out transfers keep their buffers after they have released their slots.
      if (index === undefined) throw new NodeError("fabric", "all RDMA buffers are held by stalled transfers");
      let pendingJob: number | null = null;
      try {
        const offset = index * BUFFER_BYTES;
        const bytes = this.#memory.bytes.subarray(offset, offset + BUFFER_BYTES);
        return await use({ offset, bytes }, (job) => {
          pendingJob = job;
        });
      } finally {
        const giveBack = () => void this.#free.push(index);
        if (pendingJob !== null && !this.#isOver(pendingJob)) this.#late.set(pendingJob, giveBack);
        else giveBack();
      }
    });
  }

  #isOver(job: number): boolean {
    return !this.#running.has(job);
  }

  /** Jobs that the Worker has not completed. */
  readonly #running = new Set<number>();

  /** For RdmaPeer. Resolves when it is done. @throws NodeError "fabric" */
  transfer(what: Omit<Extract<ToRdmaWorker, { kind: "transfer" }>, "kind" | "job">, started: (job: number) => void): Promise<void> {
    const job = ++this.#lastJob;
    this.#running.add(job);
    started(job);
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#jobs.delete(job);
        reject(new NodeError("fabric", `a transfer timed out after ${TRANSFER_MS / 1000} s`));
      }, TRANSFER_MS);
      this.#jobs.set(job, { resolve, reject, timer });
      this.#send({ kind: "transfer", job, ...what });
    });
  }

  #send(message: ToRdmaWorker): void {
    this.#worker.postMessage(message);
  }

  #onMessage(message: FromRdmaWorker): void {
    if (message.kind === "started") {
      this.#offers = [...message.opened];
      for (const failed of message.failed) this.#logger.warn(failed, "a fabric can't be used");
      for (const opened of message.opened) this.#logger.info(opened, "a fabric is ready for RDMA transfers");
      this.#started.resolve();
    } else if (message.kind === "peer") {
      const admission = this.#admissions.get(message.id);
      if (message.name !== null) admission?.resolve(message.name);
      else admission?.reject(new NodeError("fabric", `the client is unreachable: ${message.error}`));
    } else if (message.kind === "stopped") {
      this.#stopped.resolve();
    } else {
      this.#done(message.job, message.error);
    }
  }

  #done(id: number, error: string | null): void {
    this.#running.delete(id);
    this.#late.get(id)?.();
    this.#late.delete(id);
    const job = this.#jobs.get(id);
    if (job === undefined) return;
    this.#jobs.delete(id);
    clearTimeout(job.timer);
    if (error === null) job.resolve();
    else job.reject(new NodeError("fabric", error));
  }

  /** The Worker has died, so all transfers use TLS from now on. */
  #lost(reason: string): void {
    this.#offers = [];
    this.#logger.warn({ reason }, "the RDMA thread has exited: all transfers use TLS until the node is restarted");
    this.#endAll("the node's RDMA thread has exited");
    this.#started.resolve();
    this.#stopped.resolve();
  }

  /** Aborts the transfers in flight. */
  async stop(): Promise<void> {
    this.#offers = [];
    this.#send({ kind: "stop" });
    const timer = setTimeout(() => this.#stopped.resolve(), STOP_MS);
    await this.#stopped.promise;
    clearTimeout(timer);
    this.#worker.terminate();
    this.#endAll("the node is shutting down");
  }

  #endAll(reason: string): void {
    for (const id of [...this.#jobs.keys()]) this.#done(id, reason);
    for (const { reject } of this.#admissions.values()) reject(new NodeError("fabric", reason));
  }
}

/** Fits the L2 cache of any server CPU. */
const VERIFIED_PART_BYTES = 128 * 1024;

/** The memory of one client's connection. */
export class RdmaPeer {
  readonly #service: RdmaService;
  readonly #id: number;
  readonly #base: bigint;
  readonly #key: bigint;
  readonly #bytes: number;
  readonly #macKey: Uint8Array;
  readonly #slots: TenantSlots;
  readonly #takesFiles: boolean;

  constructor(service: RdmaService, id: number, { provider, base, key, bytes, macKey }: RequestOf<"rdmaOpen">, slots: TenantSlots) {
    this.#service = service;
    this.#id = id;
    this.#base = word(base);
    this.#key = word(key);
    this.#bytes = bytes;
    this.#macKey = macKey.slice();
    this.#slots = slots;
    this.#takesFiles = provider === TCP_DIRECT;
  }

  /** Fetches a body, verifies it, and passes it to `use` with its CRC32. Its memory is reused afterwards. @throws NodeError "fabric" */
  async fetch<T>(body: RdmaBody, use: (bytes: Uint8Array, crc: number) => Promise<T>): Promise<T> {
    this.#check(body.at, body.bytes);
    return await this.#service.withBuffer(this.#slots, async (buffer, started) => {
      await this.#transfer("fetch", buffer.offset, body.bytes, body.at, started);
      const bytes = buffer.bytes.subarray(0, body.bytes);
      return await use(bytes, this.#verify(bytes, body));
    });
  }

  /** Writes part of a chunk at `at` in the client's memory. @throws NodeError "fabric", and the store's errors */
  async place(chunks: ChunkStore, { id, offset: from, length, at }: RequestOf<"rdmaGet">): Promise<ResponseOf<"rdmaGet">> {
    return await this.#service.withBuffer(this.#slots, async (buffer, started) => {
      const part = this.#takesFiles ? await chunks.openPart?.(id, from, length) : null;
      if (part != null) {
        await this.#placeFile({ fd: part.fd, position: from }, part.length, at, started);
        return { totalBytes: part.totalBytes, placed: part.length };
      }
      const { bytes, totalBytes } = await chunks.get(id, from, length, (wanted) => buffer.bytes.subarray(0, wanted));
      const result = { totalBytes, placed: bytes.length };
      if (bytes.length === 0) return result;
      this.#check(at, bytes.length);
      const offset = buffer.offset + (bytes.byteOffset - buffer.bytes.byteOffset);
      await this.#transfer("place", offset, bytes.length, at, started);
      return result;
    });
  }

  /** Takes ownership of the descriptor. */
  #placeFile(file: FileRange, bytes: number, at: number, started: (job: number) => void): Promise<void> {
    try {
      this.#check(at, bytes);
    } catch (error) {
      closeSync(file.fd);
      throw error;
    }
    const address = this.#base + BigInt(at);
    return this.#service.transfer({ peer: this.#id, direction: "place", offset: 0, file, bytes, address, key: this.#key }, started);
  }

  /** Fetches a body, and writes it back directly after the original. */
  async probe(body: RdmaBody): Promise<void> {
    this.#check(body.at, 2 * body.bytes);
    await this.#service.withBuffer(this.#slots, async (buffer, started) => {
      await this.#transfer("fetch", buffer.offset, body.bytes, body.at, started);
      this.#verify(buffer.bytes.subarray(0, body.bytes), body);
      await this.#transfer("place", buffer.offset, body.bytes, body.at + body.bytes, started);
    });
  }

  #transfer(direction: "place" | "fetch", offset: number, bytes: number, at: number, started: (job: number) => void): Promise<void> {
    const address = this.#base + BigInt(at);
    return this.#service.transfer({ peer: this.#id, direction, offset, bytes, address, key: this.#key }, started);
  }

  #check(at: number, bytes: number): void {
    if (at + bytes > this.#bytes)
      throw new NodeError("bad_request", `${bytes} bytes at offset ${at} exceed the registered memory of ${this.#bytes} bytes`);
  }

  /** Returns the CRC32 of an authentic body. Computing both in one pass over the memory halves their cost. @throws NodeError "fabric" */
  #verify(bytes: Uint8Array, { counter, mac }: RdmaBody): number {
    const expected = new BodyMac(this.#macKey, counter);
    let crc = 0;
    for (let at = 0; at < bytes.length; at += VERIFIED_PART_BYTES) {
      const part = bytes.subarray(at, at + VERIFIED_PART_BYTES);
      crc = Bun.hash.crc32(part, crc);
      expected.add(part);
    }
    if (Buffer.compare(expected.finish(), mac) !== 0) throw new NodeError("fabric", "an RDMA body failed authentication");
    return crc;
  }

  close(): void {
    this.#service.forget(this.#id);
    this.#macKey.fill(0);
  }
}

function word(bytes: Uint8Array): bigint {
  return new DataView(bytes.buffer, bytes.byteOffset).getBigUint64(0);
}
