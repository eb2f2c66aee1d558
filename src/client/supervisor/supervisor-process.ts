/**
 * The supervisor: a small process for each mount that holds /dev/fuse and the memory for a restart. When the mount process dies, requests
 * wait in the kernel while the supervisor starts a new one. It reads only that memory's header, until it gives up. It also passes the host's
 * sync(2) to the mount (sync/sync-server.ts).
 *
 * To a service manager or a foreground shell, the supervisor represents the mount: it lives as long, and terminating it unmounts.
 */

import { backoffMs } from "#common/async/backoff.ts";
import { pollUntil } from "#common/async/poll.ts";
import { orDefault } from "#common/or-default.ts";
import { ExitStatus } from "#common/process/failure.ts";
import { restartEnvironment } from "#common/process/lifecycle/mount-environment.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { REALTIME_SIGNALS, WARNING_SIGNALS } from "#common/process/lifecycle/stop-signal.ts";
import { isBlockedZombie, isZombie, startTicksOf } from "#common/process/system/start-ticks.ts";
import { ignoreSignals } from "#ffi/libc/ignore-signals.ts";
import { signalParentsEnd } from "#ffi/libc/protect.ts";
import { DEVICE_FD, END, IS_OVER_AT, LISTENER_AT, MEMORY_FD } from "./descriptors.ts";
import { discardMemory, headerWord, isOver, lockAsSupervisor, noteProcess } from "./memory-header.ts";
import { SyncServer } from "./sync/sync-server.ts";

/** A process that has served this long resets the count of failures. */
const WELL_MS = 1_000;
/** Consecutive failures before giving up. They take most of a minute, which outlasts a brief shortage of memory or disk. */
const FAILURES_MAX = 16;
/** Exponential backoff between restarts. The first restart is immediate. */
const RESTART = { firstMs: 100, maxMs: 5_000 };
/** Polling interval for a process's liveness and readiness. */
const LOOK_MS = 20;
/** Polling interval for a dead main thread; see untilDead(). */
const MAIN_THREAD_POLL_MS = 500;
/** Once the main thread is known to be dead, the others get this long to exit and release the process's files. */
const OTHER_THREADS_MS = 250;
/** How long to fail requests for dead processes that do not exit. One that waits for a hung disk never does. */
const RELEASE_MS = 10_000;

export interface SupervisedDescriptors {
  readonly device: number;
  readonly memory: number;
}

/** A mount whose process is a child of this supervisor, as in the foreground. */
export interface StartedMount extends SupervisedDescriptors {
  readonly pid: number;
  /** SIGHUP then means that the terminal was closed. */
  readonly isOnTerminal: boolean;
}

export class SupervisorProcess {
  readonly #mountpoint: string;
  readonly #fds: SupervisedDescriptors;
  /** The current mount process. */
  #pid: number;
  /** Dead mount processes that have not exited; see untilDead(). */
  #blocked: number[] = [];

  readonly #stopping = new AbortController();
  readonly #isWaitedFor: boolean;
  #hasLock = false;

  constructor(mountpoint: string, started: StartedMount | null) {
    this.#mountpoint = mountpoint;
    this.#pid = started?.pid ?? process.ppid;
    this.#fds = started ?? { device: DEVICE_FD, memory: MEMORY_FD };
    this.#isWaitedFor = started !== null;
    for (const signal of ["SIGTERM", "SIGINT"] as const) process.on(signal, () => this.#stop());
    process.on("SIGHUP", () => (started?.isOnTerminal === true ? this.#stop() : this.#reopenLog()));
    process.on("SIGUSR1", () => this.#reopenLog());
    process.on("SIGUSR2", () => {
      if (this.#isPassed) void this.#signalMount("SIGTERM");
    });
    ignoreSignals(REALTIME_SIGNALS);
    for (const signal of WARNING_SIGNALS) process.on(signal, () => undefined);
    this.#lock();
  }

  /** A mount on a passed device gets the signals of its job, and must outlast them; see cli/mount/job-signals.ts. */
  get #isPassed(): boolean {
    return this.#mountpoint.startsWith("/dev/fd/");
  }

  /** Takes the supervisor's lock. Returns false if another supervisor has the mount, after `kiseki mount --resume`. */
  #lock(): boolean {
    try {
      this.#hasLock ||= lockAsSupervisor(this.#fds.memory) !== null;
      return this.#hasLock;
    } catch {
      // The lock fails without /proc. Nobody can resume the mount then.
      return true;
    }
  }

  #word(at: number): number {
    return headerWord(this.#fds.memory, at);
  }

  get #isOver(): boolean {
    return isOver(this.#fds.memory);
  }

  /** Aborted when the mount is asked to stop. */
  get stopped(): AbortSignal {
    return this.#stopping.signal;
  }

  /** Stops the mount, and then this process. The mount process also sends this signal once the mount has ended. */
  #stop(): void {
    if (this.#isOver && !this.#isWaitedFor) process.exit(this.#status);
    // A second signal ends the mount's process at once.
    void this.#signalMount(this.stopped.aborted && !this.#isPassed ? "SIGTERM" : "SIGUSR2");
    this.#stopping.abort();
  }

  get #status(): number {
    return this.#word(IS_OVER_AT) === END.failed ? 1 : 0;
  }

  async #signalMount(signal: NodeJS.Signals): Promise<void> {
    while (!this.#isOver) {
      if (this.#word(LISTENER_AT) === this.#pid && startTicksOf(this.#pid) !== null) {
        process.kill(this.#pid, signal);
        return;
      }
      await Bun.sleep(LOOK_MS);
    }
  }

  #reopenLog(): void {
    if (this.#word(LISTENER_AT) === this.#pid && startTicksOf(this.#pid) !== null) process.kill(this.#pid, "SIGUSR1");
  }

  /**
   * Restarts the mount process until the mount ends or the supervisor gives up. Resolves with the exit status.
   * @param first resolves when the current mount process has exited
   */
  async run(first: Promise<void>): Promise<number> {
    using _syncServer = this.#lock() ? SyncServer.ifWanted(this.#fds.memory) : null;
    await first;
    if (!this.#lock()) return ExitStatus.failure;
    let exitCode: number | null = null;
    for (let failures = 0; !this.#isOver;) {
      this.#blocked = [...new Set([...this.#blocked, this.#pid])].filter(isBlockedZombie);
      if (failures === FAILURES_MAX) return await this.#giveUp(exitCode);
      if (failures > 1) await Bun.sleep(backoffMs(RESTART, failures - 2));
      const next = this.#start();
      if (next === null) {
        failures++;
        continue;
      }
      this.#pid = next.pid;
      noteProcess(this.#fds.memory, next.pid);
      // The previous process died while it was unmounting.
      if (this.stopped.aborted) void this.#signalMount("SIGUSR2");
      failures = (await this.#servedMs(next)) > WELL_MS ? 1 : failures + 1;
      exitCode = next.exitCode;
      // A mount outlives any outage of its node.
      if (exitCode === ExitStatus.unreachable) failures = Math.min(failures, FAILURES_MAX - 1);
    }
    return this.#status;
  }

  /** Starts a mount process. Returns null if the spawn failed, for lack of memory or pids. */
  #start(): Bun.Subprocess | null {
    const { command, argv0 } = sameProgram();
    try {
      return Bun.spawn([...command, "mount-process", this.#mountpoint, "--again"], {
        argv0,
        cwd: "/",
        detached: !this.#isWaitedFor,
        env: restartEnvironment(this.#mountpoint),
        stdio: ["ignore", "ignore", "inherit", this.#fds.device, this.#fds.memory],
      });
    } catch {
      return null;
    }
  }

  /** Resolves when the process has died, with the time that it served. Startup is excluded, as it can take seconds on a slow machine. */
  async #servedMs(next: Bun.Subprocess): Promise<number> {
    const isServing = (): boolean => this.#word(LISTENER_AT) === next.pid;
    await pollUntil(() => isServing() || next.exitCode !== null || next.signalCode !== null, { everyMs: LOOK_MS });
    if (!isServing()) return 0;
    const since = performance.now();
    await untilDead(next.pid, next.exited);
    return performance.now() - since;
  }

  /** Stops restarting the mount. `exitCode` is the exit code of its last process. */
  async #giveUp(exitCode: number | null): Promise<number> {
    const { createThreadLogger } = await import("#common/log.ts");
    createThreadLogger("info", await this.#logFile()).fatal(
      { mountpoint: this.#mountpoint, failures: FAILURES_MAX },
      `the mount's process died repeatedly and will not be restarted: unmount it (kiseki umount --force ${this.#mountpoint}) and mount it again`,
    );
    if (this.#blocked.length > 0) await this.#releaseBlocked();
    // Applications would hang for as long as a holder keeps the device. That is right only if new credentials can save their writes.
    if (exitCode !== ExitStatus.notAuthorized) discardMemory(this.#fds.memory);
    return 1;
  }

  /** The mount's log file. null: standard error, also if the memory is too corrupt to name the log. */
  async #logFile(): Promise<string | null> {
    const { SupervisedMemory } = await import("./supervised-memory.ts");
    return orDefault(null, () => SupervisedMemory.restore(this.#fds.memory).settings.config.logFile);
  }

  /** A blocked process keeps the connection open, so every call would hang instead of failing. It exits when its pages are unlocked. */
  async #releaseBlocked(): Promise<void> {
    const { SupervisedMemory } = await import("./supervised-memory.ts");
    const { failQueuedRequests, failReadRequests } = await import("./fail-requests.ts");
    const { requests } = SupervisedMemory.restore(this.#fds.memory);
    const { last } = requests;
    const deadlineMs = performance.now() + RELEASE_MS;
    failQueuedRequests(this.#fds.device, deadlineMs);
    // Some kernels cannot resend the requests that were read, so fail those here.
    failReadRequests(this.#fds.device, requests.restore(), last);
    while (this.#blocked.some(isBlockedZombie) && performance.now() < deadlineMs) {
      failQueuedRequests(this.#fds.device, deadlineMs);
      await Bun.sleep(LOOK_MS);
    }
  }
}

/** Resolves at the death of a child that this process has inherited through execve(2), and that Bun does not know. */
export async function untilChildDies(pid: number): Promise<void> {
  const startTicks = startTicksOf(pid);
  const exited = Promise.withResolvers<void>();
  const check = (): void => {
    if (startTicks === null || startTicksOf(pid) !== startTicks) exited.resolve();
  };
  process.on("SIGCHLD", check);
  check();
  await untilDead(pid, exited.promise);
  process.off("SIGCHLD", check);
}

/**
 * Resolves when `exited` does, or when the process's main thread is dead. A killed process cannot exit while one of its threads is inside an
 * invalidation that waits for a locked page, and only the next process can send the reply that unlocks the page.
 */
async function untilDead(pid: number, exited: Promise<unknown>, pollMs = MAIN_THREAD_POLL_MS): Promise<void> {
  const dead = Promise.withResolvers<void>();
  const timer = setInterval(() => {
    if (isZombie(pid)) dead.resolve();
  }, pollMs);
  await Promise.race([exited, dead.promise]);
  clearInterval(timer);
}

/** The parent holds the other end of standard input for as long as it lives. */
async function untilInputEnds(): Promise<void> {
  for await (const _ of Bun.stdin.stream());
}

/** The parent's main thread has started this process, so the kernel announces its end, and nothing is polled until then. */
export async function untilParentDies(): Promise<void> {
  const [pid, exited] = [process.ppid, untilInputEnds()];
  const { promise: signalled, resolve } = Promise.withResolvers<unknown>();
  process.on("SIGCHLD", resolve);
  if (signalParentsEnd() && !isZombie(pid)) await Promise.race([exited, signalled]);
  // Without pidfds, Bun needs the signal for the next process.
  process.off("SIGCHLD", resolve);
  await untilDead(pid, exited, OTHER_THREADS_MS);
}
