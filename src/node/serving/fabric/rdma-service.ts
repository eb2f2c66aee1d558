/**
 * The node's side of RDMA chunk transfers. Only the node starts transfers: it reads an upload from the client's memory into its own buffer,
 * and writes a download into the client's memory (rdma-peer.ts). This file keeps a thread with open endpoints running (rdma-thread.ts).
 * While there is none, the node offers no fabric, and clients use TLS.
 *
 * A node waits up to 10 s for its fabrics when it starts, and offers a slower one as soon as it is ready.
 *
 * Without a working fabric, it keeps trying at least once a minute.
 */

import { backoffMs } from "#common/async/backoff.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { fabricProvider } from "#common/protocol/fabric/providers.ts";
import type { FabricOffer, RequestOf } from "#common/protocol/messages.ts";
import { workerUrl } from "#common/worker-url.ts";
import type { ProviderStart, Started } from "./messages.ts";
import { RdmaPeer } from "./rdma-peer.ts";
import { RdmaThread } from "./rdma-thread.ts";

/** The node's start waits this long for its fabrics, because a mount that names one fails unless it is offered. */
const START_WAIT_MS = 10_000;
/** Exponential backoff after the thread has died, or has opened nothing: a port may come up later than the node. */
const RETRY = { firstMs: 1_000, maxMs: 60_000 };

/** Overrides for tests. */
export interface RdmaServiceOptions {
  readonly startWaitMs?: number;
  readonly spawn?: () => Worker;
}

export function spawnRdmaWorker(): Worker {
  return new Worker(workerUrl("node/serving/fabric/rdma-worker.ts"));
}

export class RdmaService {
  readonly #providers: readonly ProviderStart[];
  readonly #logger: Logger;
  readonly #spawn: () => Worker;
  readonly #firstResult = Promise.withResolvers<void>();
  /** Problems that were logged since a fabric last opened. */
  readonly #logged = new Set<string>();
  #thread: RdmaThread;
  #offers: readonly FabricOffer[] = [];
  #failures = 0;
  #retry: ReturnType<typeof setTimeout> | undefined;
  #openedAtMs = Number.POSITIVE_INFINITY;

  private constructor(providers: readonly ProviderStart[], logger: Logger, spawn: () => Worker) {
    this.#providers = providers;
    this.#logger = logger;
    this.#spawn = spawn;
    this.#thread = this.#startThread();
  }

  /** Opens an endpoint for each available provider. If that takes long, it continues in the background. */
  static async start(providers: readonly ProviderStart[], logger: Logger, options: RdmaServiceOptions = {}): Promise<RdmaService> {
    const { startWaitMs = START_WAIT_MS, spawn = spawnRdmaWorker } = options;
    const service = new RdmaService(providers, logger, spawn);
    const timer = setTimeout(() => {
      logger.warn({}, `no fabric has opened within ${startWaitMs / 1000} s: transfers use TLS until one does`);
      service.#firstResult.resolve();
    }, startWaitMs);
    await service.#firstResult.promise;
    clearTimeout(timer);
    return service;
  }

  /** The offered fabrics, best first. They change when a fabric opens late, or its thread is restarted. */
  get offers(): readonly FabricOffer[] {
    return this.#offers;
  }

  /** Sets up one connection's client memory, and returns the name that the client must accept. @throws NodeError "fabric" */
  async open(request: RequestOf<"rdmaOpen">, tenant: string): Promise<{ peer: RdmaPeer; name: Uint8Array }> {
    if (this.#offers.length === 0) throw new NodeError("fabric", "this node uses no fabric");
    const offers = this.#offers.filter(({ provider }) => provider === request.provider);
    const offer = offers.find(({ domain }) => domain === request.domain) ?? offers[0];
    if (offer === undefined)
      throw new NodeError("fabric", `this node has no fabric ${fabricProvider(request.provider)?.name ?? "of that name"}`);
    const thread = this.#thread;
    const { id, name } = await thread.admit(offer, request.name);
    return { peer: new RdmaPeer(thread, id, request, tenant), name };
  }

  #startThread(): RdmaThread {
    const thread = new RdmaThread(this.#spawn(), {
      started: (result) => this.#started(result),
      limited: (reason) => this.#warnOnce({ reason }, "the fabric's buffers cannot grow, which limits the transfers in flight"),
      lost: (reason) => this.#lost(reason),
    });
    thread.start(this.#providers);
    return thread;
  }

  #started({ opened, failed }: Started): void {
    for (const failure of failed) this.#warnOnce(failure, "a fabric can't be used");
    for (const offer of opened) this.#logger.info(offer, "a fabric is ready for RDMA transfers");
    if (opened.length === 0) this.#later(() => this.#thread.start(this.#providers));
    else {
      this.#logged.clear();
      this.#openedAtMs = performance.now();
      this.#offers = opened;
    }
    this.#firstResult.resolve();
  }

  #lost(reason: string): void {
    this.#warnOnce({ reason }, "the RDMA thread has exited: transfers use TLS until it has restarted");
    if (performance.now() - this.#openedAtMs > RETRY.maxMs) this.#failures = 0;
    this.#openedAtMs = Number.POSITIVE_INFINITY;
    this.#offers = [];
    this.#later(() => {
      this.#thread = this.#startThread();
    });
    this.#firstResult.resolve();
  }

  #later(retry: () => void): void {
    clearTimeout(this.#retry);
    this.#retry = setTimeout(retry, backoffMs(RETRY, this.#failures++));
  }

  #warnOnce(fields: object, message: string): void {
    const line = JSON.stringify([fields, message]);
    if (!this.#logged.has(line)) this.#logger.warn(fields, message);
    this.#logged.add(line);
  }

  /** Aborts the transfers in flight. */
  async stop(): Promise<void> {
    clearTimeout(this.#retry);
    this.#offers = [];
    await this.#thread.stop();
  }
}
