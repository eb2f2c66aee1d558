/**
 * The life of a node plugin, and the entry to src/csi/holder. Mount processes run in the plugin's container and die with it, so they must move:
 *
 *   update, deleted pod   The new pod starts next to the old one, and takes each mount by a live upgrade. The old one waits for that.
 *   killed container      The holder (holder.ts), in a pod of its own, has each mount's FUSE device and journal. Applications wait until
 *                         the next plugin resumes the mounts from there.
 *
 * Each round compares the machine's state with the goal, so the order of kills, restarts and updates does not matter.
 *   active-plugin.ts      which of two plugins acts
 *   kubelet-sockets.ts    its sockets and registration
 *   takeover.ts           its mounts, which run-kiseki.ts starts
 *
 * The holder also keeps each mount's binary, so the journal's layout is no interface between releases.
 */

import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { pause } from "#common/async/pause.ts";
import { pollUntil } from "#common/async/poll.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { askToStop } from "#common/process/lifecycle/end-by-force.ts";
import { flushInChild } from "#common/process/lifecycle/flush-child.ts";
import { findRuntimeFile, type RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { isRunning } from "#common/process/system/start-ticks.ts";
import { identityRoutes } from "../grpc/identity.ts";
import type { CallListener, Route } from "../grpc/server.ts";
import { ActivePlugin } from "./active-plugin.ts";
import { KubeletSockets, pluginDirectory } from "./kubelet-sockets.ts";
import { isInThisContainer, Takeover, type TakeoverSettings } from "./takeover.ts";

/** The time between rounds. It is short while a mount is moving, or the plugin is starting or stopping. */
const ROUND_MS = { busy: 100, idle: 1_000 };
/** Examining every mount is most of an idle plugin's work. So it does that at this interval, and in each round for this long after a change. */
const EXAMINE_MS = 15_000;
/** The kubelet finds a new socket within seconds. */
const REGISTRATION_MS = 60_000;
/** The timeout for a flush, and for mount processes to exit. Both follow the stop timeout, and must fit into the pod's grace period. */
const FLUSH_TIMEOUT_MS = 5_000;
const EXIT_TIMEOUT_MS = 60_000;

export interface SurvivalSettings extends TakeoverSettings {
  /** How long a stopping plugin waits for its mounts to leave. */
  readonly stopTimeoutMs: number;
  /** Created once the plugin is ready, for a probe. */
  readonly readyFile: string | null;
}

export class Survival {
  readonly #settings: SurvivalSettings;
  readonly #log: Logger;
  readonly #takeover: Takeover;
  readonly #election: ActivePlugin;
  /** The mount processes in this container, by pid. After a live upgrade, the old one still has locks to pass on. */
  readonly #processes = new Map<number, RuntimeEntry>();
  #failure: string | null = null;
  /** The performance.now() of the last change among the mounts, and of their last examination. */
  #changedAtMs = performance.now();
  #examinedAtMs = Number.NEGATIVE_INFINITY;
  /** Whether this plugin is in charge. It is false while another plugin on this machine has the sockets. */
  isActive = true;
  /** Kubernetes stops the old pod once the new one is ready. This never becomes false again. */
  isReady = false;

  constructor({ log, ...settings }: SurvivalSettings & { readonly log: Logger }) {
    this.#settings = settings;
    this.#log = log;
    this.#takeover = new Takeover(settings, log);
    this.#election = new ActivePlugin(join(pluginDirectory(settings.kubeletDirectory), "active.json"));
  }

  /** Runs `kiseki mount` so that the mount can survive, and logs to this process's standard error. @throws CommandError */
  async mount(mountpoint: string, options: readonly string[]): Promise<void> {
    await this.#takeover.mount(mountpoint, options);
    this.#changedAtMs = performance.now();
  }

  /** Resumes the mount if it was killed. False: no process serves it, and none will. @throws StatusError while that is not known */
  revive(mountpoint: string): Promise<boolean> {
    return this.#takeover.revive(mountpoint);
  }

  /** Serves `routes` to the kubelet. After `stop`, returns when the container may end. @throws CommandError if it cannot start */
  async run(routes: readonly Route[], stop: AbortSignal, onCall?: CallListener): Promise<void> {
    const { kubeletDirectory, stopTimeoutMs, readyFile } = this.#settings;
    if (readyFile !== null) rmSync(readyFile, { force: true });
    const sockets = new KubeletSockets(kubeletDirectory, [...identityRoutes(() => this.isReady), ...routes], this.#log, onCall);
    try {
      // First, because another plugin takes its sockets back for as long as it is the active one.
      this.#election.claim(false);
    } catch {
      // Each round tries again, and logs the cause.
    }
    await sockets.take();
    setTimeout(() => {
      const remedy = "set the chart's plugin.kubeletDir (--kubelet-dir) to its --root-dir";
      if (!sockets.isRegistered && this.isActive)
        this.#log.warn({ kubeletDirectory }, `the kubelet has not registered the plugin; ${remedy}`);
    }, REGISTRATION_MS).unref();
    while (!stop.aborted) {
      const isSettled = await this.#round(sockets, stop);
      if (!isSettled) this.#changedAtMs = performance.now();
      // A plugin that is not active takes over when the other one stops, so it must not hold up the update.
      if (!this.isReady && isSettled && (sockets.isRegistered || !this.isActive)) this.#becomeReady();
      await pause(isSettled && this.isReady ? ROUND_MS.idle : ROUND_MS.busy, stop);
    }
    const deadlineMs = performance.now() + stopTimeoutMs;
    const leftMs = (): number => Math.max(0, deadlineMs - performance.now());
    await this.#round(sockets, stop);
    if (this.#hasMounts) this.#log.info({}, "stopping once the mounts are unmounted or taken over");
    // The machine may be shutting down.
    void this.#flush();
    do {
      while (this.#hasMounts && leftMs() > 0) {
        await Bun.sleep(ROUND_MS.busy);
        await this.#round(sockets, stop);
      }
      await withTimeout(sockets.close(), leftMs());
      // A call that was in progress may have mounted a volume.
    } while (this.#hasMounts && leftMs() > 0);
    if (this.#ownProcesses().length > 0) await this.#leaveMounts();
  }

  #becomeReady(): void {
    const { readyFile } = this.#settings;
    this.isReady = true;
    try {
      if (readyFile !== null) writeFileSync(readyFile, "");
      this.#log.info({}, "the plugin is ready");
    } catch (error) {
      this.#log.error({ why: messageOf(error) }, "cannot create the file of --ready-file");
    }
  }

  /** Returns false while a mount is in another container. Never rejects: the exit of this process would kill the mounts. */
  async #round(sockets: KubeletSockets, stop: AbortSignal): Promise<boolean> {
    try {
      const isDue = stop.aborted || this.#isExaminationDue();
      if (isDue) this.#ownProcesses();
      const wasActive = this.isActive;
      this.isActive = this.#election.claim(stop.aborted);
      if (wasActive !== this.isActive) this.#log.info({}, this.isActive ? "this plugin is active again" : "another plugin is active");
      if (!this.isActive) return true;
      await sockets.take();
      if (!isDue && wasActive) return true;
      this.#examinedAtMs = performance.now();
      if (!stop.aborted) this.#takeover.upgradeRunning();
      await this.#takeover.resumeKilled();
      this.#failure = null;
      return this.#takeover.isComplete;
    } catch (error) {
      const why = messageOf(error);
      if (why !== this.#failure) this.#log.error({ why }, "cannot take over the sockets or the mounts; trying again");
      this.#failure = why;
      return false;
    }
  }

  #isExaminationDue(): boolean {
    const nowMs = performance.now();
    if (!this.#processes.values().every(isRunning)) this.#changedAtMs = nowMs;
    return nowMs - this.#changedAtMs < EXAMINE_MS || nowMs - this.#examinedAtMs >= EXAMINE_MS;
  }

  get #hasMounts(): boolean {
    return this.#ownProcesses().length > 0 || this.#takeover.isBusy;
  }

  #ownProcesses(): RuntimeEntry[] {
    for (const entry of this.#takeover.running()) if (isInThisContainer(entry.pid)) this.#processes.set(entry.pid, entry);
    for (const entry of this.#processes.values()) if (!isRunning(entry)) this.#processes.delete(entry.pid);
    return [...this.#processes.values()];
  }

  /** Flushes the mounts whose processes run in this container. Never rejects. */
  async #flush(): Promise<void> {
    const flushes = this.#ownProcesses().map(async ({ mountpoint }) => {
      const flushed = flushInChild(mountpoint, null).then(
        () => true,
        () => false,
      );
      if (!(await withTimeout(flushed, FLUSH_TIMEOUT_MS))) this.#log.warn({ mountpoint }, "a mount is not flushed yet");
    });
    await Promise.all(flushes);
  }

  /** No successor has come. */
  async #leaveMounts(): Promise<void> {
    await this.#flush();
    // A holder that does not respond may still have the mounts.
    if (await this.#takeover.hasHolder().catch(() => true)) {
      this.#log.warn({}, "no plugin has taken over the mounts: applications wait until the next one resumes them from the holder");
      return;
    }
    this.#log.warn({}, "no plugin has taken over the mounts, and no holder runs: unmounting them");
    // Each flushes, and wipes its disk cache.
    for (const entry of this.#ownProcesses()) {
      // A process without a runtime file is exiting, or its entry was forged.
      const path = findRuntimeFile(entry.mountpoint)?.path;
      if (path !== undefined) askToStop(entry, path, mountAt(entry.mountpoint));
    }
    await pollUntil(() => this.#ownProcesses().length === 0, { everyMs: ROUND_MS.busy, timeoutMs: EXIT_TIMEOUT_MS });
  }
}
