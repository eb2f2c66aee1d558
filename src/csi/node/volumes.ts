/**
 * The life of a volume on this machine. It has one mount, and a bind mount for each pod. An inline volume has no calls to stage and unstage
 * it, so its mount begins and ends with its only bind mount.
 *
 * Each step runs in the volume's queue, and starts from the records and the mount table. So it can be repeated after a kill at any point.
 */
import { join } from "node:path";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { type MountEntry, mountAt, readMounts } from "#common/process/system/mountinfo.ts";
import { Code, StatusError, statusOf } from "../grpc/status.ts";
import type { FsGroupPolicy } from "../volumes/attributes.ts";
import { bind, bindReadOnly, detach, hasFlag } from "./binds.ts";
import type { Datasets } from "./datasets.ts";
import type { Events } from "./events.ts";
import type { Grants } from "./grants.ts";
import { type KubeletPath, requireParent, requireSeen } from "./kubelet-view.ts";
import type { Limits } from "./limits.ts";
import type { Locks } from "./locks.ts";
import { type Mounts, type ServedMount, unresponsive, volumeAt } from "./mounts.ts";
import { keyOf, type PersistentVolume, type Pod, type Records, removeEmptyDirectory, type VolumeRecord } from "./records.ts";
import { setFsGroup, statfsOf } from "./root-calls.ts";
import {
  changesGrant,
  isStagedFor,
  mayShareWithSecret,
  requireOwnGrant,
  requireSameTree,
  requireShareable,
  separateId,
  usesGrant,
} from "./sharing.ts";

/** After any error but these, the kubelet assumes that nothing is mounted, and never asks to unmount. */
const PASSING_CODES: readonly Code[] = [Code.canceled, Code.deadlineExceeded, Code.unavailable];
const SCRATCH_DIRECTORY = "read-only";

export interface Staging {
  /** The volume's record, without targets. */
  readonly volume: VolumeRecord;
  readonly datasets: readonly string[];
  /** The grant from the volume's Secret, or null without a Secret. */
  readonly ownGrant: string | null;
}

export interface Publication extends Staging {
  readonly target: string;
  readonly isReadOnly: boolean;
  readonly pod: Pod | null;
  /** The pod's PersistentVolume, or null for an inline volume. */
  readonly persistentVolume: PersistentVolume | null;
  readonly fsGroup: number | null;
  readonly fsGroupPolicy: FsGroupPolicy;
}

export interface VolumesOptions {
  /** The directory for the mounts that are not staged. */
  readonly inlineDirectory: string;
  readonly records: Records;
  readonly limits: Limits;
  readonly locks: Locks;
  readonly mounts: Mounts;
  readonly grants: Grants;
  readonly datasets: Datasets;
  readonly events: Events;
  /** A mount has ended. If it was killed, its cache is still on the disk. */
  readonly onUnmounted: () => void;
  readonly log: Logger;
}

/** The directories of pods that have the volume now. */
export function boundTargets({ targets }: VolumeRecord): string[] {
  return targets.filter((target) => mountAt(target) !== null);
}

export function isInUse({ mountpoint, targets }: VolumeRecord, table: readonly MountEntry[] = readMounts()): boolean {
  return [mountpoint, ...targets].some((path) => mountAt(path, table) !== null);
}

interface Mounted {
  readonly volume: VolumeRecord;
  readonly served: ServedMount;
}

export class Volumes {
  readonly #options: VolumesOptions;
  /** The volumes whose mounts are being started. */
  readonly #starting = new Set<string>();

  constructor(options: VolumesOptions) {
    this.#options = options;
  }

  #inTurn<T>(id: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    return this.#options.locks.run(`volume ${id}`, work, signal);
  }

  /** Mounts the volume, and stages its datasets. */
  async stage(staging: Staging, path: KubeletPath, signal: AbortSignal): Promise<void> {
    const { id } = staging.volume;
    requireParent(path);
    const { volume, served } = await this.#inTurn(id, () => this.#mountNew(staging), signal);
    // A kubelet that has restarted repeats the call for running pods.
    if (boundTargets(volume).length > 0) return;
    // Outside the queue, so that a deleted pod need not wait for its dataset.
    await this.#orUndo(id, async () => {
      requireSeen(path);
      await this.#options.datasets.untilStaged(volume, staging.datasets, served.control, signal);
    });
  }

  async unstage(id: string, mountpoint: string, signal: AbortSignal): Promise<void> {
    const { records, mounts } = this.#options;
    const work = async (): Promise<void> => {
      const volume = records.volume(id);
      if (volume?.mountpoint !== mountpoint) {
        this.#requireUnknown(mountpoint);
        return void (await mounts.unmount(mountpoint));
      }
      const [target] = boundTargets(volume);
      if (target !== undefined)
        throw new StatusError(Code.failedPrecondition, `volume ${id} is still published at ${target}; unpublish it first`);
      await this.#remove(volume);
    };
    await this.#inTurn(id, work, signal);
  }

  /** Gives the volume to a pod. The kubelet repeats this for running pods, which repairs a Secret's grant, the datasets and the mount. */
  async publish(publication: Publication, path: KubeletPath, signal: AbortSignal): Promise<void> {
    const { persistentVolume } = publication;
    const { id } = publication.volume;
    requireParent(path);
    const isSeparate = persistentVolume !== null && !(await this.#inTurn(id, () => this.#join(publication, persistentVolume), signal));
    await this.#give(isSeparate ? this.#separate(publication) : publication, signal);
    try {
      requireSeen(path);
    } catch (error) {
      await this.unpublish(id, publication.target, signal);
      throw error;
    }
  }

  async #give(publication: Publication, signal: AbortSignal): Promise<void> {
    const { datasets, limits } = this.#options;
    const { id } = publication.volume;
    const pending = await this.#inTurn(id, () => this.#prepare(publication), signal);
    if (pending === null) return;
    const finish = async (): Promise<void> => {
      await datasets.untilStaged(pending.volume, publication.datasets, pending.served.control, signal);
      await limits.requirePinsWithinShare(pending.volume, publication.datasets, this.#others(id));
      await this.#inTurn(id, () => this.#bind(publication), signal);
    };
    await (publication.volume.isInline ? this.#orUndo(id, finish) : finish());
  }

  /** Flushes, and takes the volume from a pod. */
  async unpublish(id: string, target: string, signal: AbortSignal): Promise<void> {
    const separate = this.#options.records.volume(separateId(id, target));
    if (separate !== null) await this.#take(separate.id, target, signal);
    await this.#take(id, target, signal);
  }

  async #take(id: string, target: string, signal: AbortSignal): Promise<void> {
    const { records, events } = this.#options;
    const work = async (): Promise<void> => {
      const known = records.volume(id);
      const volume = known?.targets.includes(target) === true ? known : null;
      if (volume === null) this.#requireUnknown(target);
      try {
        const loss = await this.#unbind(volume, target);
        if (loss !== null) throw new StatusError(Code.internal, `volume ${id}: ${loss}`);
      } catch (error) {
        // The kubelet only logs the failure of this call.
        if (volume !== null) events.send(volume, "FlushFailed", messageOf(error));
        throw error;
      }
      removeEmptyDirectory(target);
      if (known?.isInline === true && boundTargets(known).length === 0) await this.#remove(known);
      else if (volume !== null) records.saveVolume({ ...volume, targets: volume.targets.filter((path) => path !== target) });
    };
    await this.#inTurn(id, work, signal);
  }

  /** Ends a mount that no pod uses, for a kubelet that has forgotten it. The record stays, so that publishing could mount it again. */
  async abandon(id: string): Promise<void> {
    await this.#inTurn(id, async () => {
      const volume = this.#options.records.volume(id);
      if (volume !== null && boundTargets(volume).length === 0) await this.#unmount(volume);
    });
  }

  /** @throws StatusError if the path is in use for another volume than the call names */
  #requireUnknown(path: string): void {
    const other = this.#options.records.volumes().find(({ mountpoint, targets }) => mountpoint === path || targets.includes(path));
    if (other !== undefined && mountAt(path) !== null)
      throw new StatusError(Code.alreadyExists, `${path} is in use for volume ${other.id}`);
  }

  /** The other volumes that are mounted, or about to be. */
  #others(id: string): VolumeRecord[] {
    const table = readMounts();
    return this.#options.records.volumes().filter((other) => other.id !== id && (this.#starting.has(other.id) || isInUse(other, table)));
  }

  async #mountNew({ volume: wanted, ownGrant }: Staging): Promise<Mounted> {
    const { records, grants, limits } = this.#options;
    const { id, mountpoint } = wanted;
    const known = records.volume(id);
    const hasPods = known !== null && boundTargets(known).length > 0;
    if (known !== null && isInUse(known)) {
      requireSameTree(known, wanted);
      // A PersistentVolume can become writable under running pods, whose containers could not restart while this call fails.
      const isModeRight = known.isReadOnly === wanted.isReadOnly || (known.isReadOnly && hasPods);
      if (known.mountpoint !== mountpoint || !isModeRight)
        throw new StatusError(
          Code.alreadyExists,
          `volume ${id} is staged at ${known.mountpoint}, ${known.isReadOnly ? "read-only" : "writable"}`,
        );
    }
    // The call may be for another PersistentVolume with this handle, whose pod must not get the earlier grant.
    if (known !== null && !known.isInline && !hasPods && !(await this.#hasGrant(known, ownGrant))) await this.#unmount(known);
    const isReused = known !== null && isInUse(known);
    const volume = isReused ? known : limits.admit(wanted, this.#others(id));
    if (!isReused) {
      this.#requireUnknown(mountpoint);
      records.saveVolume(volume);
    }
    // The call may be for another PersistentVolume, so only its own pods renew the grant of a staged mount that has pods.
    if (!isReused || volume.isInline) grants.useOwn(volume, ownGrant);
    this.#starting.add(id);
    try {
      return { volume, served: await this.#mounted(volume) };
    } catch (error) {
      if (mountAt(mountpoint) === null) await this.#undo(id);
      throw error;
    } finally {
      this.#starting.delete(id);
    }
  }

  /** Gives the grant to a mount without pods, which keeps the datasets that it has staged so far. False: it cannot use that grant. */
  async #hasGrant(volume: VolumeRecord, ownGrant: string | null): Promise<boolean> {
    const { records, mounts, grants } = this.#options;
    if (ownGrant === null || !volume.hasOwnGrant) return ownGrant === null && !volume.hasOwnGrant;
    const [before, served] = [records.credentials(volume.id), await mounts.find(volume.mountpoint)];
    if (before === null || served === null) return false;
    if (before === ownGrant) return await usesGrant(volume, served, ownGrant);
    grants.useOwn(volume, ownGrant);
    return await changesGrant(volume, served, before, ownGrant);
  }

  /** Mounts the volume unless its mount lives. */
  async #mounted(volume: VolumeRecord): Promise<ServedMount> {
    const { records, mounts, grants, limits } = this.#options;
    const served = await mounts.find(volume.mountpoint);
    if (served !== null) return served;
    await grants.obtain(volume);
    return await mounts.mount(volume, records.credentialsPath(volume.id), limits.diskCacheBytes(volume));
  }

  /** The first step of publishing. null: the pod has the volume already. */
  async #prepare(publication: Publication): Promise<Mounted | null> {
    const { records, datasets, limits, events } = this.#options;
    const { target, pod } = publication;
    const { volume, served } = publication.volume.isInline ? await this.#mountNew(publication) : await this.#mountStaged(publication);
    const bound = volumeAt(target);
    if (!volume.targets.includes(target)) {
      if (bound !== null && bound.device !== served.mount.device) throw new StatusError(Code.alreadyExists, `${target} has another volume`);
      records.saveVolume({ ...volume, targets: [...volume.targets, target] });
    }
    if (bound === null) return { volume, served };
    if (bound.device !== served.mount.device && (await statfsOf(target)) === "dead") {
      const message = `the mount of volume ${volume.id} had ended, and its unflushed data is lost. It is mounted again for containers that start from now on`;
      events.send(volume, "MountLost", message, pod);
      detach(target);
      return { volume, served };
    }
    const isReadOnly = hasFlag(bound, "ro");
    if (isReadOnly !== (publication.isReadOnly || hasFlag(served.mount, "ro")))
      throw new StatusError(Code.alreadyExists, `volume ${volume.id} is published at ${target}, ${isReadOnly ? "read-only" : "writable"}`);
    datasets.restage(volume, publication.datasets, served.control);
    if (volume.isInline) void limits.releaseExcess(volume, publication.datasets, this.#others(volume.id));
    return null;
  }

  /** @throws StatusError */
  #staged({ id, mountpoint }: VolumeRecord): VolumeRecord {
    const volume = this.#options.records.volume(id);
    if (volume?.mountpoint === mountpoint) return volume;
    throw new StatusError(Code.failedPrecondition, `volume ${id} is not staged at ${mountpoint}; stage it first`);
  }

  /** Enters the pod into the record of the staged mount. False: it needs a separate one. @throws StatusError, InvalidVolume */
  async #join({ volume: wanted, target, isReadOnly, ownGrant }: Publication, persistentVolume: PersistentVolume): Promise<boolean> {
    const { records, mounts, grants } = this.#options;
    if (records.volume(separateId(wanted.id, target)) !== null) return false;
    const staged = this.#staged(wanted);
    const isOwner = isStagedFor(staged, persistentVolume);
    const isNew = !staged.targets.includes(target);
    const newcomer = { volume: wanted, persistentVolume, isReadOnly };
    if (!isNew) {
      requireSameTree(staged, wanted);
      if (isOwner) grants.useOwn(staged, ownGrant);
    } else if (ownGrant === null) {
      requireShareable(staged, newcomer);
      await requireOwnGrant(staged, newcomer, grants);
    } else {
      if (staged.hasOwnGrant && ownGrant !== records.credentials(staged.id)) return false;
      if (!mayShareWithSecret(staged, newcomer)) return false;
      const served = await mounts.find(staged.mountpoint);
      if (served !== null && !(await usesGrant(staged, served, ownGrant))) return false;
    }
    const bound = volumeAt(target);
    if (isNew && bound !== null && bound.device !== mountAt(staged.mountpoint)?.device)
      throw new StatusError(Code.alreadyExists, `${target} has another volume`);
    const owner = staged.persistentVolume ?? (isOwner ? persistentVolume : null);
    if (isNew || owner !== staged.persistentVolume)
      records.saveVolume({ ...staged, persistentVolume: owner, targets: isNew ? [...staged.targets, target] : staged.targets });
    return true;
  }

  /** The pod gets a mount with its own grant and options, as for an inline volume. */
  #separate(publication: Publication): Publication {
    const { volume, target, isReadOnly, pod, persistentVolume } = publication;
    const id = separateId(volume.id, target);
    const mountpoint = join(this.#options.inlineDirectory, keyOf(id));
    return { ...publication, volume: { ...volume, id, mountpoint, isReadOnly, isInline: true, pod, persistentVolume } };
  }

  async #mountStaged({ volume: wanted, target }: Publication): Promise<Mounted> {
    const volume = this.#staged(wanted);
    if (!volume.targets.includes(target)) throw new StatusError(Code.aborted, `volume ${volume.id} was unpublished meanwhile`);
    return { volume, served: await this.#mounted(volume) };
  }

  async #bind({ volume: { id }, target, isReadOnly, pod, fsGroup, fsGroupPolicy }: Publication): Promise<void> {
    const { records, mounts, events, log } = this.#options;
    const volume = records.volume(id);
    if (volume?.targets.includes(target) !== true) throw new StatusError(Code.aborted, `volume ${id} was unpublished meanwhile`);
    // A concurrent call has bound it.
    if (mountAt(target) !== null) return;
    const served = await mounts.find(volume.mountpoint);
    const report = (await served?.report()) ?? null;
    if (served === null || report === null) throw unresponsive(id);
    if (report.unserved !== null) throw new StatusError(Code.failedPrecondition, `volume ${id}: ${report.unserved}`);
    const isWritable = !isReadOnly && !hasFlag(served.mount, "ro");
    // With the option gid, every file shows that group, whatever is stored.
    if (isWritable && fsGroup !== null && fsGroupPolicy !== "never" && !volume.options.some((word) => word.startsWith("gid="))) {
      // The calls would wait for the end of the outage, and hold the queue meanwhile.
      if (report.lostSince !== null)
        throw new StatusError(Code.unavailable, `volume ${id}: cannot apply fsGroup: ${report.problems.join("; ")}`);
      const warning = await setFsGroup(volume.mountpoint, fsGroup, fsGroupPolicy);
      if (warning !== null) events.send(volume, "FsGroupNotApplied", warning, pod);
    }
    if (isWritable) bind(served.mount, target);
    else bindReadOnly(served.mount, target, records.pathOf(id, SCRATCH_DIRECTORY));
    log.info({ volume: id, target, pod }, "published");
  }

  /** Resolves to the reason why the pod's data is lost, or null. @throws CommandError if a later flush may succeed */
  async #unbind(volume: VolumeRecord | null, target: string): Promise<string | null> {
    const { mounts, log } = this.#options;
    const bound = volumeAt(target);
    if (bound === null) return null;
    let loss: string | null = null;
    // A pod that cannot write need not wait for the data of others, nor for a storage node.
    if (hasFlag(bound, "ro")) detach(target);
    else {
      if (volume !== null) await mounts.find(volume.mountpoint);
      loss = await mounts.flushAndDetach(target);
    }
    log.info({ volume: volume?.id, target }, "unpublished");
    return loss;
  }

  async #unmount({ id, mountpoint }: VolumeRecord): Promise<void> {
    const { mounts, grants, datasets, onUnmounted, log } = this.#options;
    datasets.stop(id);
    const wasMounted = mountAt(mountpoint) !== null;
    const loss = await mounts.unmount(mountpoint);
    if (loss !== null) log.error({ volume: id }, loss);
    if (wasMounted) log.info({ volume: id, mountpoint }, "unmounted");
    onUnmounted();
    await grants.end(id);
  }

  async #remove(volume: VolumeRecord): Promise<void> {
    const { records } = this.#options;
    await this.#unmount(volume);
    if (volume.isInline) removeEmptyDirectory(volume.mountpoint);
    detach(records.pathOf(volume.id, SCRATCH_DIRECTORY));
    records.removeVolume(volume.id);
  }

  /** Removes a volume that no pod has, after a failure that the caller reports. Call it in the volume's queue. */
  async #undo(id: string): Promise<void> {
    const volume = this.#options.records.volume(id);
    if (volume === null || boundTargets(volume).length > 0) return;
    await this.#remove(volume).catch((error: unknown) => this.#options.log.warn({ volume: id }, messageOf(error)));
  }

  async #orUndo(id: string, work: () => Promise<void>): Promise<void> {
    try {
      await work();
    } catch (error) {
      if (!PASSING_CODES.includes(statusOf(error).code)) await this.#inTurn(id, () => this.#undo(id));
      throw error;
    }
  }
}
