/** Moves mounts into this plugin's container: those of another container by a live upgrade, and killed ones from the holder. */

import { existsSync, readlinkSync, realpathSync, statSync } from "node:fs";
import { ControlClient } from "#client/control/client.ts";
import { discardMemory, isAbandoned, isOver, isServed } from "#client/supervisor/memory-header.ts";
import { backoffMs } from "#common/async/backoff.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { orDefault } from "#common/or-default.ts";
import { servingEnvironment } from "#common/process/lifecycle/own-command.ts";
import { isDisconnected } from "#common/process/lifecycle/passed-device.ts";
import { findRuntimeEntry, livePidOf, type RuntimeEntry, runtimeEntries } from "#common/process/lifecycle/runtime-file.ts";
import { mountAt, readMounts } from "#common/process/system/mountinfo.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { fetchHeldMounts, type HeldMount } from "./held-mount.ts";
import { forwardLog, runMount } from "./run-kiseki.ts";

/** Each live upgrade runs two processes for a moment, and pauses its mount. */
const CONCURRENT_UPGRADES = 4;
/** A mount that hangs must not keep the others waiting, so an upgrade counts only this long: until the mount responds, and from then on. */
const COUNTS_FOR_MS = { asking: 1_000, moving: 30_000 };
const RETRY = { firstMs: 1_000, maxMs: 30_000 };
/** This timeout is well within the kubelet's two minutes for a call. */
const REVIVE_TIMEOUT_MS = 30_000;
const REVIVE_POLL_MS = 50;
/** How often the holder is asked while every mount has a process. It may have others, which were unmounted meanwhile. */
const SWEEP_MS = 5_000;
/** The pause after a supervisor has exited, so that one which cannot start is not started in a loop. */
const RESUME_AGAIN_MS = 1_000;
/** The third descriptor of a HeldMount, in a child. */
const HELD_PROGRAM = "/proc/self/fd/5";

export interface TakeoverSettings {
  /** Mounts elsewhere belong to someone else, even if they use the same holder. */
  readonly kubeletDirectory: string;
  readonly holderSocket: string | null;
}

/** Whether the process shares this one's container. One that has exited does not. */
export function isInThisContainer(pid: number | null): boolean {
  return orDefault(false, () => pid !== null && readlinkSync(`/proc/${pid}/ns/mnt`) === readlinkSync("/proc/self/ns/mnt"));
}

/** A resumed mount runs the binary that was killed, and keeps that container's image in use. A process that has exited runs none. */
function runsThisBinary(pid: number): boolean {
  try {
    const [theirs, own] = [pid, "self"].map((name) => statSync(`/proc/${name}/exe`, { bigint: true }));
    return theirs?.ino === own?.ino && theirs?.dev === own?.dev;
  } catch {
    return false;
  }
}

export class Takeover {
  readonly #settings: TakeoverSettings;
  readonly #log: Logger;
  /** The kubelet's directory, as the mount table shows it. */
  readonly #kubeletDirectory: string;
  /** For each mountpoint, the performance.now() until which its upgrade counts. */
  readonly #upgrading = new Map<string, number>();
  readonly #failures = new Map<string, { readonly count: number; readonly retryAtMs: number }>();
  /** #supervised and #triedToFlush have ids of held mounts: those with a supervisor from here, and the unmounted ones that have had one. */
  readonly #supervised = new Set<string>();
  readonly #triedToFlush = new Set<string>();
  #sweptAtMs = Number.NEGATIVE_INFINITY;

  constructor(settings: TakeoverSettings, log: Logger) {
    const { kubeletDirectory } = settings;
    this.#settings = settings;
    this.#kubeletDirectory = existsSync(kubeletDirectory) ? realpathSync(kubeletDirectory) : kubeletDirectory;
    this.#log = log;
  }

  #isOurs({ mountpoint }: { readonly mountpoint: string }): boolean {
    return mountpoint.startsWith(`${this.#kubeletDirectory}/`);
  }

  /** The mounts that have a process, in any container. */
  running(): RuntimeEntry[] {
    return runtimeEntries().filter((entry) => this.#isOurs(entry));
  }

  /** The driver's live mounts, including those whose supervisor is restarting their process. */
  #live(): RuntimeEntry[] {
    return runtimeEntries((entry) => this.#isOurs(entry) && livePidOf(entry) !== null);
  }

  /** A mount is in this container, or on its way there. */
  get isBusy(): boolean {
    return this.#upgrading.size + this.#supervised.size > 0 || this.#live().some((entry) => isInThisContainer(livePidOf(entry)));
  }

  /** No mount would die with another container. */
  get isComplete(): boolean {
    return this.#upgrading.size === 0 && this.#live().every((entry) => isInThisContainer(livePidOf(entry)));
  }

  /** @throws CommandError */
  async mount(mountpoint: string, options: readonly string[]): Promise<void> {
    const { holderSocket } = this.#settings;
    await runMount(mountpoint, [...options, ...(holderSocket === null ? [] : ["--holder", holderSocket])], this.#log);
  }

  /** Starts the live upgrades that are due. A mount whose upgrade fails keeps running, and is tried again. */
  upgradeRunning(): void {
    const due = this.running().filter(({ pid }) => !(isInThisContainer(pid) && runsThisBinary(pid)));
    for (const path of this.#failures.keys()) if (!due.some(({ mountpoint }) => mountpoint === path)) this.#failures.delete(path);
    for (const { mountpoint, control } of due) {
      if ([...this.#upgrading.values()].filter((untilMs) => performance.now() < untilMs).length >= CONCURRENT_UPGRADES) return;
      const { count, retryAtMs } = this.#failures.get(mountpoint) ?? { count: 0, retryAtMs: 0 };
      if (this.#upgrading.has(mountpoint) || performance.now() < retryAtMs) continue;
      void this.#upgrade(mountpoint, control)
        .catch((error: unknown) => {
          this.#failures.set(mountpoint, { count: count + 1, retryAtMs: performance.now() + backoffMs(RETRY, count) });
          // A mount that was unmounted meanwhile is ending, and need not move.
          if (mountAt(mountpoint) !== null)
            this.#log.warn({ mountpoint, why: messageOf(error) }, "cannot take over a mount yet; trying again");
        })
        .finally(() => this.#upgrading.delete(mountpoint));
    }
  }

  async #upgrade(mountpoint: string, control: string | null): Promise<void> {
    this.#upgrading.set(mountpoint, performance.now() + COUNTS_FOR_MS.asking);
    if (control !== null) await new ControlClient(control).activity();
    this.#upgrading.set(mountpoint, performance.now() + COUNTS_FOR_MS.moving);
    await this.mount(mountpoint, ["--replace", "--no-join-cgroup"]);
  }

  /** Starts a supervisor for each killed mount. @throws Error if the holder does not respond */
  async resumeKilled(): Promise<void> {
    const served = new Set(this.running().map(({ device }) => device));
    const isAnyDead = readMounts().some((mount) => mount.type === "fuse.kiseki" && this.#isOurs(mount) && !served.has(mount.device));
    if (!isAnyDead && performance.now() - this.#sweptAtMs < SWEEP_MS) return;
    this.#sweptAtMs = performance.now();
    using copies = new DisposableStack();
    const held = (await this.#fetch(copies)) ?? [];
    for (const id of this.#triedToFlush) if (!held.some(({ message }) => message.id === id)) this.#triedToFlush.delete(id);
    for (const mount of held) this.#resumeIfKilled(mount);
  }

  /** @throws Error if it does not respond */
  async hasHolder(): Promise<boolean> {
    using copies = new DisposableStack();
    return (await this.#fetch(copies)) !== null;
  }

  async #fetch(owner: DisposableStack): Promise<HeldMount[] | null> {
    const { holderSocket } = this.#settings;
    const held = holderSocket === null ? null : await fetchHeldMounts(holderSocket, owner);
    return held?.filter(({ message }) => this.#isOurs(message)) ?? null;
  }

  #resumeIfKilled({ message: { id, mountpoint }, device, memory, fds }: HeldMount): void {
    if (this.#supervised.has(id) || !isAbandoned(memory)) return;
    if (this.#triedToFlush.has(id)) {
      discardMemory(memory);
      this.#log.error({ mountpoint }, "a killed mount was unmounted, and has no valid grant: any unflushed changes are lost");
      return;
    }
    // The process of an unmounted mount only flushes, and exits.
    if (isDisconnected(device)) this.#triedToFlush.add(id);
    this.#log.warn({ mountpoint }, "resuming a mount whose processes were killed");
    const options = { argv0: "kiseki", cwd: "/", detached: true, env: servingEnvironment() };
    const supervisor = Bun.spawn([HELD_PROGRAM, "mount", "--resume", "--", mountpoint], {
      ...options,
      stdio: ["ignore", "ignore", "pipe", ...fds],
    });
    void forwardLog(supervisor.stderr as ReadableStream<Uint8Array>, mountpoint, (line) => this.#log.warn({ mountpoint }, line));
    this.#supervised.add(id);
    void supervisor.exited.then(() => Bun.sleep(RESUME_AGAIN_MS)).then(() => this.#supervised.delete(id));
  }

  /**
   * Waits until a killed mount is served again, or has flushed and ended if it was unmounted. Returns whether a process serves it.
   * @throws StatusError
   */
  async revive(mountpoint: string): Promise<boolean> {
    if (findRuntimeEntry(mountpoint) !== null) return true;
    using copies = new DisposableStack();
    const all = await this.#fetch(copies).catch((error: unknown) => Promise.reject(new StatusError(Code.unavailable, messageOf(error))));
    const held = all?.filter(({ message }) => message.mountpoint === mountpoint) ?? [];
    const look = (): "served" | "gone" | null => {
      const left = held.filter(({ memory }) => !isOver(memory));
      if (left.some(({ memory, device }) => isServed(memory) && !isDisconnected(device))) return "served";
      if (left.length === 0 && findRuntimeEntry(mountpoint) !== null && held.every(({ device }) => !isDisconnected(device)))
        return "served";
      if (left.length === 0 && !this.#live().some((entry) => entry.mountpoint === mountpoint)) return "gone";
      for (const mount of left) this.#resumeIfKilled(mount);
      return null;
    };
    const state = await pollUntil(look, { everyMs: REVIVE_POLL_MS, timeoutMs: REVIVE_TIMEOUT_MS });
    if (state !== null) return state === "served";
    const cause = "its process was killed, and the next one waits for a storage node or a valid grant";
    throw new StatusError(Code.unavailable, `${mountpoint}: ${cause}; see the log of the node plugin`);
  }
}
