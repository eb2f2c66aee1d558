/** One life of the Worker that owns the node's endpoints (rdma-worker.ts), with its buffers, peers and transfers in flight. */
import { closeSync } from "node:fs";
import { NodeError } from "#common/protocol/errors.ts";
import type { FabricOffer } from "#common/protocol/messages.ts";
import type { FromRdmaWorker, ProviderStart, Started, ToRdmaWorker, Transfer } from "./messages.ts";
import { TransferBuffers } from "./transfer-buffers.ts";

/** A transfer takes a millisecond. A peer that completes none for this long fails all of them, and its client falls back to TLS. */
const PROGRESS_MS = 5_000;
const STOP_MS = 2_000;

export interface ThreadEvents {
  started(result: Started): void;
  /** Called when more buffers could not be registered. */
  limited(reason: string): void;
  /** The Worker has died. */
  lost(reason: string): void;
}

/** A transfer has failed while the fabric may still use its buffer. */
export class StalledTransfer extends NodeError {
  /** Resolves when the buffer is free. It may never do so. */
  readonly ended: Promise<unknown>;

  constructor(message: string, ended: Promise<unknown>) {
    super("fabric", message);
    this.ended = ended;
  }
}

interface Job {
  readonly peer: number;
  readonly result: PromiseWithResolvers<void>;
  readonly ended: PromiseWithResolvers<void>;
}

/** The transfers of one peer that the Worker has not completed. */
interface BusyPeer {
  readonly jobs: Set<Job>;
  readonly timer: ReturnType<typeof setTimeout>;
  isStalled: boolean;
}

type Response = Extract<FromRdmaWorker, { kind: "response" }>;

export class RdmaThread {
  readonly buffers = new TransferBuffers({
    register: async (memory) => {
      const { error } = await this.#ask({ kind: "register", id: ++this.#lastId, memory });
      if (error !== null && this.#failure === null) this.#events.limited(error);
      return error === null;
    },
    deregister: async (memory) => {
      await this.#ask({ kind: "deregister", id: ++this.#lastId, memory });
    },
  });
  readonly #worker: Worker;
  readonly #events: ThreadEvents;
  readonly #jobs = new Map<number, Job>();
  readonly #busy = new Map<number, BusyPeer>();
  readonly #questions = new Map<number, (response: Response) => void>();
  readonly #stopped = Promise.withResolvers<void>();
  /** Numbers peers, jobs and other requests. */
  #lastId = 0;
  #isStopping = false;
  /** Set once the Worker is gone. */
  #failure: NodeError | null = null;

  constructor(worker: Worker, events: ThreadEvents) {
    this.#worker = worker;
    this.#events = events;
    worker.addEventListener("message", ({ data }: MessageEvent<FromRdmaWorker>) => this.#onMessage(data));
    worker.addEventListener("error", (event) => this.#lost(event.message));
    worker.addEventListener("close", () => this.#lost("it was terminated"));
  }

  /** Opens the endpoints. It may be repeated while none has opened. */
  start(providers: readonly ProviderStart[]): void {
    this.#send({ kind: "start", providers, memory: this.buffers.permanent });
  }

  /** Adds a client's endpoint. Returns its number, and the name that the client must accept. @throws NodeError "fabric" */
  async admit({ provider, domain }: FabricOffer, name: Uint8Array): Promise<{ id: number; name: Uint8Array }> {
    const id = ++this.#lastId;
    const timer = setTimeout(() => {
      this.#respond({ kind: "response", id, error: "the fabric does not respond" });
      this.forget(id);
    }, PROGRESS_MS);
    const response = await this.#ask({ kind: "peer", id, provider, domain, name });
    clearTimeout(timer);
    if (response.name === undefined) throw new NodeError("fabric", `the client is unreachable: ${response.error}`);
    return { id, name: response.name };
  }

  forget(id: number): void {
    this.#send({ kind: "forget", id });
  }

  /** Takes ownership of the file's descriptor, if there is one. @throws NodeError "fabric"; StalledTransfer */
  transfer(what: Omit<Transfer, "kind" | "job">): Promise<void> {
    const { peer, file } = what;
    if (this.#failure !== null || this.#busy.get(peer)?.isStalled === true) {
      if (file !== undefined) closeSync(file.fd);
      return Promise.reject(this.#failure ?? new NodeError("fabric", "an earlier transfer has timed out"));
    }
    const job: Job = { peer, result: Promise.withResolvers(), ended: Promise.withResolvers() };
    this.#jobs.set(++this.#lastId, job);
    this.#busyPeer(peer).jobs.add(job);
    this.#send({ kind: "transfer", job: this.#lastId, ...what });
    return job.result.promise;
  }

  #busyPeer(id: number): BusyPeer {
    const known = this.#busy.get(id);
    if (known !== undefined) return known;
    const timer = setTimeout(() => stall(peer, `a transfer timed out after ${PROGRESS_MS / 1000} s`), PROGRESS_MS);
    const peer: BusyPeer = { jobs: new Set(), timer, isStalled: false };
    this.#busy.set(id, peer);
    return peer;
  }

  #send(message: ToRdmaWorker): void {
    if (this.#failure === null) this.#worker.postMessage(message);
  }

  #ask(message: Extract<ToRdmaWorker, { kind: "peer" | "register" | "deregister" }>): Promise<Response> {
    if (this.#failure !== null) return Promise.resolve({ kind: "response", id: message.id, error: this.#failure.message });
    this.#send(message);
    return new Promise((resolve) => this.#questions.set(message.id, resolve));
  }

  #respond(response: Response): void {
    this.#questions.get(response.id)?.(response);
    this.#questions.delete(response.id);
  }

  #onMessage(message: FromRdmaWorker): void {
    if (message.kind === "done") this.#done(message.job, message.error);
    else if (message.kind === "response") this.#respond(message);
    else if (message.kind === "stopped") this.#lost(message.reason);
    else if (!this.#isStopping) this.#events.started(message);
  }

  #done(id: number, error: string | null): void {
    const job = this.#jobs.get(id);
    if (job === undefined) return;
    this.#jobs.delete(id);
    const peer = this.#busy.get(job.peer) as BusyPeer;
    peer.jobs.delete(job);
    if (peer.jobs.size > 0) peer.timer.refresh();
    else {
      clearTimeout(peer.timer);
      this.#busy.delete(job.peer);
    }
    job.ended.resolve();
    if (error === null) job.result.resolve();
    else job.result.reject(new NodeError("fabric", error));
  }

  #lost(reason: string): void {
    if (this.#failure !== null) return;
    const message = "the node's RDMA thread has exited";
    this.#failure = new NodeError("fabric", message);
    this.#worker.terminate();
    for (const peer of this.#busy.values()) stall(peer, message);
    for (const id of this.#questions.keys()) this.#respond({ kind: "response", id, error: message });
    this.#stopped.resolve();
    if (this.#isStopping) return;
    this.buffers.close(this.#failure);
    this.#events.lost(reason);
  }

  /** Aborts the transfers in flight. The memory stays mapped, because a Worker that is blocked in a library may still use it. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#send({ kind: "stop" });
    const timer = setTimeout(() => this.#lost("it does not respond"), STOP_MS);
    await this.#stopped.promise;
    clearTimeout(timer);
  }
}

function stall(peer: BusyPeer, message: string): void {
  peer.isStalled = true;
  clearTimeout(peer.timer);
  for (const { result, ended } of peer.jobs) result.reject(new StalledTransfer(message, ended.promise));
}
