/**
 * The mount process's handle on its supervisor (supervisor-process.ts). It starts one with the mount, replaces it if it dies, and stops it
 * at the end. For a foreground mount, or after a crash, the supervisor is the parent process.
 */

import { pollUntil } from "#common/async/poll.ts";
import { Ticker } from "#common/async/ticker.ts";
import type { Logger } from "#common/log.ts";
import { beginFallback } from "#common/metrics/fallbacks.ts";
import { restartEnvironment } from "#common/process/lifecycle/mount-environment.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { sendDescriptor } from "#ffi/libc/fd-passing.ts";
import type { SupervisedMemory } from "./supervised-memory.ts";

/** Polling interval for a supervisor that is not this process's child. */
const WATCH_MS = 1_000;
/** A supervisor that dies is replaced after this. */
const RESTART_MS = 1_000;
/** How long to wait for the supervisor's exit, which normally takes milliseconds. */
const END_TIMEOUT_MS = 1_000;
const END_POLL_MS = 2;

export interface SupervisedMount {
  readonly mountpoint: string;
  /** The descriptor of /dev/fuse. */
  readonly device: number;
  readonly supervised: SupervisedMemory;
  /** Called with the pid of each new supervisor. */
  readonly onSupervisor: (pid: number) => void;
}

export class Supervisor {
  readonly #mount: SupervisedMount;
  readonly #log: Logger;
  #pid = 0;
  #isChild = false;
  #watching: Ticker | null = null;
  #timer: Timer | null = null;
  #isEnding = false;

  /**
   * With `parent`, the parent process is the supervisor, and receives the descriptors through `socket` (null: it has them). Without it, a
   * supervisor is started.
   */
  constructor(mount: SupervisedMount, log: Logger, parent?: { readonly socket: string | null }) {
    this.#mount = mount;
    this.#log = log;
    if (parent === undefined) {
      this.#start();
      return;
    }
    if (parent.socket !== null)
      withSocketPath(parent.socket, (path) => {
        for (const fd of [mount.device, mount.supervised.fd]) sendDescriptor(path, fd);
      });
    this.#watch(process.ppid);
    mount.onSupervisor(process.ppid);
  }

  #start(): void {
    this.#timer = null;
    const { mountpoint, device, supervised, onSupervisor } = this.#mount;
    try {
      const { command, argv0 } = sameProgram();
      const child = Bun.spawn([...command, "mount-keeper", mountpoint], {
        argv0,
        cwd: "/",
        detached: true,
        env: restartEnvironment(mountpoint),
        stdio: ["pipe", "ignore", "inherit", device, supervised.fd],
      });
      child.unref();
      this.#pid = child.pid;
      this.#isChild = true;
      void child.exited.then(() => this.#died());
      onSupervisor(child.pid);
    } catch (error) {
      const message = "this mount has no supervisor: if its process dies, applications that use it fail";
      this.#log.warn({ err: error }, message);
      beginFallback("supervisor", `${message}; see the log, and run kiseki mount --replace`);
    }
  }

  #watch(pid: number): void {
    this.#pid = pid;
    this.#watching = new Ticker(WATCH_MS, () => {
      if (process.ppid !== pid) this.#died();
    });
  }

  #died(): void {
    this.#watching?.stop();
    if (this.#isEnding) return;
    // The warning waits too, because kiseki umount --force kills the supervisor just before this process.
    this.#timer = setTimeout(() => {
      this.#log.warn({ pid: this.#pid }, "the supervisor of this mount has died: starting a new one");
      this.#start();
    }, RESTART_MS);
    this.#timer.unref();
  }

  /** Stops a child supervisor and waits for it, unless the mount lives on. Any other supervisor exits after this process. Never rejects. */
  async end(): Promise<void> {
    this.#isEnding = true;
    this.#watching?.stop();
    if (this.#timer !== null) clearTimeout(this.#timer);
    // After a live upgrade, systemd rereads the pid file only if it reaps the old supervisor itself. So that one must outlive this process.
    if ((findRuntimeEntry(this.#mount.mountpoint)?.pid ?? process.pid) !== process.pid) return;
    const startTicks = this.#isChild ? startTicksOf(this.#pid) : null;
    if (startTicks === null) return;
    try {
      process.kill(this.#pid, "SIGTERM");
    } catch {
      return;
    }
    await pollUntil(() => startTicksOf(this.#pid) !== startTicks, { everyMs: END_POLL_MS, timeoutMs: END_TIMEOUT_MS });
  }
}
