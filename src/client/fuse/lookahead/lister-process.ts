/** The mount's handle on its lister (lister.ts), which runs only while there is work for it. */

import type { Logger } from "#common/log.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { close, seqpacketPair, write } from "#ffi/libc/libc.ts";

/** The lister exits after this long without work. Starting it takes 15 ms of CPU time. */
const IDLE_MS = 60_000;

interface Running {
  readonly socket: number;
  readonly idle: Timer;
}

export class ListerProcess implements Disposable {
  readonly #mountpoint: string;
  readonly #minor: string | undefined;
  readonly #log: Logger;
  /** The lister exits when its socket is closed. */
  #running: Running | null = null;
  #isUsable: boolean;

  constructor(mountpoint: string, log: Logger) {
    this.#mountpoint = mountpoint;
    this.#minor = mountAt(mountpoint)?.device.split(":")[1];
    this.#log = log;
    this.#isUsable = this.#minor !== undefined && process.geteuid?.() === 0;
  }

  /** Whether the lister can be used. False after a failure, as in a container that may not open files by handle. */
  get isUsable(): boolean {
    return this.#isUsable;
  }

  /** Has the directory with this file handle listed soon, unless the lister is far behind. Never throws. */
  list(handle: Uint8Array): void {
    if (!this.#isUsable) return;
    try {
      this.#running ??= this.#start();
      this.#running.idle.refresh();
      write(this.#running.socket, handle);
    } catch (error) {
      this.#failed({ err: error });
    }
  }

  #start(): Running {
    const [socket, input] = seqpacketPair();
    try {
      const { command, argv0 } = sameProgram();
      const words = ["mount-lister", this.#mountpoint, `${this.#minor}`];
      const child = Bun.spawn([...command, ...words], { argv0, cwd: "/", env: {}, stdio: [input, "ignore", "pipe"] });
      child.unref();
      void child.exited.then(async (status) => {
        if (status !== 0) this.#failed({ status, err: (await child.stderr.text().catch(String)).trim() });
      });
      return { socket, idle: setTimeout(() => this.#stop(), IDLE_MS).unref() };
    } catch (error) {
      close(socket);
      throw error;
    } finally {
      close(input);
    }
  }

  #failed(fields: object): void {
    if (this.#isUsable) this.#log.info(fields, "cannot list directories ahead of their lookups; each lookup stays a request");
    this[Symbol.dispose]();
  }

  #stop(): void {
    if (this.#running === null) return;
    clearTimeout(this.#running.idle);
    close(this.#running.socket);
    this.#running = null;
  }

  [Symbol.dispose](): void {
    this.#isUsable = false;
    this.#stop();
  }
}
