/** The work that no call of the kubelet asks for: renewing grants, noticing dead mounts, wiping their caches, and expiring kept pools. */
import { setTimeout } from "node:timers/promises";
import { scrubInBackground } from "#client/assembly/background-scrub.ts";
import type { CacheDirectory } from "#client/cache/pool/cache-directory.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import type { Events } from "./events.ts";
import type { Grants } from "./grants.ts";
import { expireKeptPools, type KeptPoolSettings } from "./kept-pools.ts";
import { type Mounts, servedAt } from "./mounts.ts";
import type { Records, VolumeRecord } from "./records.ts";
import { boundTargets, type Volumes } from "./volumes.ts";

/** A round reads up to two small files for each volume, to find the grants that are due. */
const ROUND_MS = 2_000;
/** A round examines this many mounts, in turn. That costs the plugin and the mount milliseconds, so it must not grow with their number. */
const MOUNTS_PER_ROUND = 3;
/** Kept pools are expired at this interval, and after each unmount. That is precise enough for a cache_shared_ttl of days. */
const EXPIRY_MS = 3_600_000;

export interface UpkeepOptions {
  readonly records: Records;
  readonly volumes: Volumes;
  readonly mounts: Mounts;
  readonly grants: Grants;
  readonly events: Events;
  readonly cache: CacheDirectory;
  readonly keptPools: KeptPoolSettings | null;
  /** Whether this plugin is in charge. It is false while another plugin has the machine's volumes. */
  readonly isActive: () => boolean;
  readonly log: Logger;
}

export class Upkeep {
  readonly #options: UpkeepOptions;
  /** The tasks that run, by name. A volume that hangs delays no other. */
  readonly #running = new Set<string>();
  /** The volumes whose dead mounts were reported. */
  readonly #lost = new Set<string>();
  /** Whether the cache directory needs a scrub. It is true at the start, for the caches from before a reboot. */
  #isScrubDue = true;
  /** The performance.now() from which the kept pools are due for expiry. */
  #expiryAtMs = 0;
  /** The index of the volume whose mount is examined next. */
  #next = 0;

  constructor(options: UpkeepOptions) {
    this.#options = options;
  }

  scrubSoon(): void {
    this.#isScrubDue = true;
    this.#expiryAtMs = 0;
  }

  /** Never resolves, and does not keep the process alive. */
  async run(): Promise<never> {
    for (; ; await setTimeout(ROUND_MS, undefined, { ref: false })) {
      if (this.#options.isActive()) this.#start("the volumes", async () => this.#round());
    }
  }

  #start(name: string, task: () => Promise<void>): void {
    if (this.#running.has(name)) return;
    this.#running.add(name);
    task()
      .catch((error: unknown) => this.#options.log.warn({}, `${name}: ${messageOf(error)}`))
      .finally(() => this.#running.delete(name));
  }

  #round(): void {
    const volumes = this.#options.records.volumes();
    if (this.#next >= volumes.length) this.#next = 0;
    const examined = volumes.slice(this.#next, this.#next + MOUNTS_PER_ROUND);
    this.#next += MOUNTS_PER_ROUND;
    for (const volume of volumes)
      if (!volume.hasOwnGrant) this.#start(`the grant of volume ${volume.id}`, () => this.#renew(volume, false));
    for (const volume of examined) {
      this.#start(`the mount of volume ${volume.id}`, () => this.#watch(volume));
      if (!volume.hasOwnGrant) this.#start(`the credentials of volume ${volume.id}`, () => this.#replaceIfRefused(volume));
    }
    for (const id of this.#lost) if (!volumes.some((volume) => volume.id === id)) this.#lost.delete(id);
    if (this.#isScrubDue) this.#start("the disk cache", () => this.#scrub(volumes));
    const { keptPools } = this.#options;
    if (keptPools !== null && performance.now() >= this.#expiryAtMs) this.#start("the kept pools", () => this.#expire(keptPools, volumes));
  }

  async #replaceIfRefused(volume: VolumeRecord): Promise<void> {
    const stats = await servedAt(volume.mountpoint)
      ?.control.stats()
      .catch(() => undefined);
    if (stats?.node.credentialsState === "refused") await this.#renew(volume, true);
  }

  async #renew(volume: VolumeRecord, isRefused: boolean): Promise<void> {
    const { grants, volumes } = this.#options;
    const isWanted = await grants.renew(volume, isRefused);
    // A kubelet that restarts forgets a volume whose pod was deleted before it started.
    if (!isWanted) await volumes.abandon(volume.id);
  }

  async #watch(volume: VolumeRecord): Promise<void> {
    const { mounts, events } = this.#options;
    const { id, mountpoint } = volume;
    if (volume.targets.length === 0) return;
    if ((await mounts.find(mountpoint)) !== null) return void this.#lost.delete(id);
    if (this.#lost.has(id) || boundTargets(volume).length === 0) return;
    this.#lost.add(id);
    events.send(volume, "MountLost", `the mount of volume ${id} has ended, and its unflushed data is lost; restart the pod`);
    this.scrubSoon();
  }

  async #scrub(volumes: readonly VolumeRecord[]): Promise<void> {
    const { mounts, cache, log } = this.#options;
    // A mount that can be resumed must first get its pool back, with its staged datasets.
    await Promise.all(volumes.map(({ mountpoint }) => mounts.find(mountpoint)));
    this.#isScrubDue = false;
    await scrubInBackground(cache, log);
  }

  async #expire(keptPools: KeptPoolSettings, volumes: readonly VolumeRecord[]): Promise<void> {
    const { mounts, log } = this.#options;
    // A killed mount holds no pool until it is resumed.
    await Promise.all(volumes.map(({ mountpoint }) => mounts.find(mountpoint)));
    this.#expiryAtMs = performance.now() + EXPIRY_MS;
    await expireKeptPools(keptPools, log);
  }
}
