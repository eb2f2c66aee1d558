/** The processes that make a probe's system calls (probe-process.ts). One call can block until another has returned, so there are several. */
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import type { Logger } from "#common/log.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { close, seqpacketPair, write } from "#ffi/libc/libc.ts";

/** A process exits after this long without work. Starting one takes 15 ms of CPU time. */
const IDLE_MS = 60_000;
/** Each takes about 10 MiB, and one file keeps at most three busy. */
const PROCESSES_MAX = 12;

interface Job {
  readonly message: string;
  readonly resolve: (result: bigint | null) => void;
}

interface Child {
  /** The process exits when this socket is closed. */
  readonly socket: number;
  readonly idleTimer: Timer;
  state: "starting" | "idle" | Job;
}

export class ProbePool implements Disposable {
  readonly #mountpoint: string;
  readonly #log: Logger;
  readonly #children = new Set<Child>();
  readonly #queue: Job[] = [];
  #isClosed = false;

  constructor(mountpoint: string, log: Logger) {
    this.#mountpoint = mountpoint;
    this.#log = log;
  }

  /** Resolves to the call's result, or to null if no process could make it. */
  call(call: "size" | "lock", name: string): Promise<bigint | null> {
    if (this.#isClosed) return Promise.resolve(null);
    return new Promise((resolve) => {
      this.#queue.push({ message: `${call} ${name}`, resolve });
      this.#assignJobs();
    });
  }

  #assignJobs(): void {
    for (const child of this.#children) {
      const job = child.state === "idle" ? this.#queue.shift() : undefined;
      if (job === undefined) continue;
      child.state = job;
      write(child.socket, Buffer.from(job.message));
    }
    const isStarting = this.#children.values().some(({ state }) => state === "starting");
    if (this.#queue.length === 0 || isStarting || this.#children.size >= PROCESSES_MAX) return;
    try {
      this.#start();
    } catch (err) {
      this.#log.warn({ err }, "cannot start kiseki mount-probe");
      this.#failQueue();
    }
  }

  #start(): void {
    const [socket, input] = seqpacketPair();
    try {
      const { command, argv0 } = sameProgram();
      const spawned = Bun.spawn([...command, "mount-probe", this.#mountpoint], {
        argv0,
        cwd: "/",
        env: {},
        stdio: [input, "pipe", "ignore"],
      });
      spawned.unref();
      const idleTimer = setTimeout(() => child.state === "idle" && this.#remove(child), IDLE_MS).unref();
      const child: Child = { socket, idleTimer, state: "starting" };
      this.#children.add(child);
      createInterface(Readable.from(spawned.stdout))
        .on("line", (line) => this.#finishJob(child, BigInt(line)))
        .on("close", () => this.#remove(child));
    } catch (error) {
      close(socket);
      throw error;
    } finally {
      close(input);
    }
  }

  #finishJob(child: Child, result: bigint): void {
    if (typeof child.state === "object") child.state.resolve(result);
    child.state = "idle";
    child.idleTimer.refresh();
    this.#assignJobs();
  }

  #remove(child: Child): void {
    if (!this.#children.delete(child)) return;
    clearTimeout(child.idleTimer);
    close(child.socket);
    if (typeof child.state === "object") child.state.resolve(null);
    // The next process would probably fail to start too.
    if (child.state === "starting") this.#failQueue();
    this.#assignJobs();
  }

  #failQueue(): void {
    for (const { resolve } of this.#queue.splice(0)) resolve(null);
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    this.#failQueue();
    for (const child of this.#children) this.#remove(child);
  }
}
