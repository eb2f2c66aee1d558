/** The main thread's side of a RADOS Worker: submits jobs and collects their results. */
import { constants } from "node:os";
import { NodeError } from "#common/protocol/errors.ts";
import { workerUrl } from "#common/worker-url.ts";
import type { FromRadosWorker, RadosJob, RadosPlace, RadosResult, ToRadosWorker } from "./messages.ts";

/** Timeout for stopping a Worker, which may be waiting for an unreachable store. */
const STOP_MS = 2_000;

const FULL: ReadonlySet<number | null> = new Set([constants.errno.ENOSPC, constants.errno.EDQUOT]);
const DENIED: ReadonlySet<number | null> = new Set([constants.errno.EPERM, constants.errno.EACCES]);

/** An OSD has refused the operation. After any other failure, such as a timeout, it may still execute. */
export class RadosRefusal extends NodeError {}

interface Job {
  readonly resolve: (result: RadosResult | null) => void;
  readonly reject: (error: NodeError) => void;
  /** The memory that the Worker reads or writes, retained until the job is done. */
  readonly memory: Uint8Array | null;
}

export class RadosThread {
  readonly #worker: Worker;
  readonly #name: string;
  readonly #jobs = new Map<number, Job>();
  #lastJob = 0;
  readonly #opened = Promise.withResolvers<void>();
  readonly #stopped = Promise.withResolvers<void>();
  #lost: NodeError | null = null;

  private constructor(name: string) {
    this.#name = name;
    this.#worker = new Worker(workerUrl("node/chunks/rados/rados-worker.ts"));
    this.#worker.addEventListener("message", ({ data }: MessageEvent<FromRadosWorker>) => this.#heard(data));
    this.#worker.addEventListener("error", (event) => this.#fail(event.message));
  }

  /** `name` appears in errors. @throws NodeError with the library's message */
  static async start(place: RadosPlace, name: string): Promise<RadosThread> {
    const thread = new RadosThread(name);
    thread.#say({ kind: "open", place });
    try {
      await thread.#opened.promise;
    } catch (error) {
      thread.#worker.terminate();
      throw error;
    }
    return thread;
  }

  #say(message: ToRadosWorker): void {
    this.#worker.postMessage(message);
  }

  #error(text: string, errno: number | null = null): NodeError {
    if (FULL.has(errno)) return new RadosRefusal("no_space", `the object store ${this.#name} is full`);
    return new (DENIED.has(errno) ? RadosRefusal : NodeError)("io", `the object store ${this.#name} failed: ${text}`);
  }

  #heard(message: FromRadosWorker): void {
    switch (message.kind) {
      case "opened":
        if (message.error === null) this.#opened.resolve();
        else this.#opened.reject(this.#error(message.error));
        break;
      case "done":
        this.#take(message.job)?.resolve(message.result);
        break;
      case "failed":
        this.#take(message.job)?.reject(this.#error(message.error, message.errno));
        break;
      case "stopped":
        this.#stopped.resolve();
        break;
    }
  }

  #take(id: number): Job | undefined {
    const job = this.#jobs.get(id);
    this.#jobs.delete(id);
    return job;
  }

  /** The Worker has ended. The library's threads may still use the memory of its jobs: it stays. */
  #fail(reason: string): void {
    this.#lost = this.#error(`its thread has exited: ${reason}; restart the node`);
    this.#opened.reject(this.#lost);
    for (const { reject } of this.#jobs.values()) reject(this.#lost);
  }

  /** Resolves with null where there is no such object. @throws NodeError "io", "no_space" */
  do(namespace: string, work: RadosJob, memory: Uint8Array | null = null): Promise<RadosResult | null> {
    if (this.#lost !== null) return Promise.reject(this.#lost);
    return new Promise((resolve, reject) => {
      const job = ++this.#lastJob;
      this.#jobs.set(job, { resolve, reject, memory });
      this.#say({ kind: "job", job, namespace, work });
    });
  }

  async stop(): Promise<void> {
    this.#say({ kind: "stop" });
    const timer = setTimeout(() => this.#stopped.resolve(), STOP_MS);
    await this.#stopped.promise;
    clearTimeout(timer);
    this.#worker.terminate();
  }
}
