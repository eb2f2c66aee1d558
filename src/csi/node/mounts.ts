/** The kiseki mount of each volume. Child processes mount, flush and unmount it, so a mount that hangs blocks no other volume. */

import { ControlClient } from "#client/control/client.ts";
import type { MountReport } from "#client/control/mount-report.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { Logger } from "#common/log.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { type MountEntry, mountAt, readMounts } from "#common/process/system/mountinfo.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { runKiseki } from "../holder/run-kiseki.ts";
import type { Survival } from "../holder/survival.ts";
import { detach } from "./binds.ts";
import type { KeptPoolSettings } from "./kept-pools.ts";
import { createDirectory, type VolumeRecord } from "./records.ts";

const MOUNT_TYPE = "fuse.kiseki";
/** A restart or live upgrade of a mount's process takes about a second. */
const RESTART_TIMEOUT_MS = 20_000;
const RESTART_POLL_MS = 50;
/** A process that has stopped serving exits within this time, unless it has much to wipe. The kubelet then repeats its call. */
const EXIT_WAIT = { everyMs: 50, timeoutMs: 3_000 };
/** This timeout is well within the two minutes for which the kubelet waits, so that the pod's event has the cause. */
const CONNECT_TIMEOUT = "45s";

export interface MountSettings {
  /** The nodes' addresses, in the form of the option data_addr. */
  readonly dataAddresses: string;
  readonly cacheDirectory: string;
  /** The cache limit of all volumes together, and also that of all kept pools. */
  readonly cacheMaxBytes: number;
  /** null: datasets end with their volumes. */
  readonly keptPools: KeptPoolSettings | null;
  /** The administrator's options for every mount. They override a volume's, which a pod's author may have chosen. */
  readonly options: readonly string[];
}

/** A mount whose process runs. */
export interface ServedMount {
  readonly mount: MountEntry;
  readonly control: ControlClient;
  /** Fetches the mount's report, or null if the mount does not respond. */
  readonly report: () => Promise<MountReport | null>;
}

/** The kiseki mount at `path`, dead or alive. @throws StatusError if another filesystem is mounted there */
export function volumeAt(path: string): MountEntry | null {
  const mount = mountAt(path);
  if (mount === null || mount.type === MOUNT_TYPE) return mount;
  throw new StatusError(Code.failedPrecondition, `${path}: a filesystem of type ${mount.type} is mounted there; unmount it`);
}

/**
 * The pending requests for reports, by control socket. The runtime has 256 HTTP requests in flight at most, so all who ask a mount that
 * hangs share one.
 */
const reports = new Map<string, Promise<MountReport | null>>();

function reportOf(socket: string): Promise<MountReport | null> {
  return reports.getOrInsertComputed(socket, () =>
    new ControlClient(socket)
      .report()
      .catch(() => null)
      .finally(() => reports.delete(socket)),
  );
}

/** Never waits. null: nothing is mounted there, or no process serves it at this moment. */
export function servedAt(mountpoint: string, table: readonly MountEntry[] = readMounts()): ServedMount | null {
  const [mount, entry] = [mountAt(mountpoint, table), findRuntimeEntry(mountpoint)];
  const socket = entry?.control ?? null;
  if (mount === null || entry?.device !== mount.device || socket === null) return null;
  return { mount, control: new ControlClient(socket), report: () => reportOf(socket) };
}

export function unresponsive(id: string): StatusError {
  return new StatusError(Code.unavailable, `the mount of volume ${id} has ended or does not respond; see the plugin's log`);
}

export class Mounts {
  readonly #settings: MountSettings;
  readonly #survival: Pick<Survival, "mount" | "revive">;
  readonly #log: Logger;

  constructor(settings: MountSettings, survival: Pick<Survival, "mount" | "revive">, log: Logger) {
    this.#settings = settings;
    this.#survival = survival;
    this.#log = log;
  }

  /** Waits for a process that is being restarted. null: the mount is gone for good, or never was. @throws StatusError if that is unknown */
  async find(mountpoint: string): Promise<ServedMount | null> {
    const look = async (): Promise<ServedMount | "gone" | null> => {
      if (volumeAt(mountpoint) === null) return "gone";
      return servedAt(mountpoint) ?? ((await this.#survival.revive(mountpoint)) ? null : "gone");
    };
    const found = await pollUntil(look, { everyMs: RESTART_POLL_MS, timeoutMs: RESTART_TIMEOUT_MS });
    if (found !== null) return found === "gone" ? null : found;
    throw new StatusError(
      Code.unavailable,
      `${mountpoint}: its process is being restarted, and may wait for a storage node; see the plugin's log`,
    );
  }

  /** Replaces a dead mount. @throws CommandError with the cause and the remedy of `kiseki mount` */
  async mount(volume: VolumeRecord, credentialsPath: string, diskCacheBytes: number): Promise<ServedMount> {
    const { id, mountpoint } = volume;
    detach(mountpoint);
    // A killed mount that was unmounted from outside still stores its journal. It would replace the new one's runtime file.
    await this.#survival.revive(mountpoint);
    createDirectory(mountpoint);
    await this.#survival.mount(mountpoint, this.#argumentsOf(volume, credentialsPath, diskCacheBytes));
    const served = await this.find(mountpoint);
    if (served === null) throw new StatusError(Code.unavailable, `the mount of volume ${id} ended at once; see the plugin's log`);
    this.#log.info({ volume: id, mountpoint }, "mounted");
    return served;
  }

  /** A long option overrides any -o word, and is one argument whatever its value contains. A later word overrides an earlier one. */
  #argumentsOf(
    { namespace, snapshot, subdir, options, isReadOnly }: VolumeRecord,
    credentialsPath: string,
    diskCacheBytes: number,
  ): string[] {
    const { dataAddresses, cacheDirectory, cacheMaxBytes, keptPools, options: ofMachine } = this.#settings;
    const words = [`connect_timeout=${CONNECT_TIMEOUT}`, ...options, `cache_l2_max=${diskCacheBytes}`, ...ofMachine, "nosuid,nodev"];
    return [
      `--data-addr=${dataAddresses}`,
      `--credentials=${credentialsPath}`,
      `--cache-dir=${cacheDirectory}`,
      `--cache-dir-max=${cacheMaxBytes}`,
      ...(keptPools === null ? [] : [`--cache-shared=${keptPools.path}`]),
      `--subdir=${subdir}`,
      "--allow-other",
      ...(namespace === null ? [] : [`--namespace=${namespace}`]),
      ...(snapshot === null ? [] : [`--snapshot=${snapshot}`]),
      ...(isReadOnly ? ["--ro"] : []),
      ...words.flatMap((word) => ["-o", word]),
    ];
  }

  /**
   * Flushes a volume through one of its bind mounts, and detaches that. Resolves to the reason why data is lost for good, or null.
   * @throws CommandError if a later flush may succeed. The volume then stays bound.
   */
  flushAndDetach(target: string): Promise<string | null> {
    // A process of the host, such as a monitor, may have a file open. The mount's end flushes what that still writes.
    return umount(target, "--lazy");
  }

  /** Flushes and ends a mount, which wipes its cache. Resolves and throws as flushAndDetach. */
  async unmount(mountpoint: string): Promise<string | null> {
    const wasMounted = volumeAt(mountpoint) !== null;
    // The process outlives the unmount if the plugin was killed in between, and another mount namespace has a copy.
    const isAlive = wasMounted ? (await this.find(mountpoint)) !== null : await this.#survival.revive(mountpoint);
    if (isAlive) return await (wasMounted ? umount(mountpoint, "--disconnect") : endUnmounted(mountpoint));
    detach(mountpoint);
    return null;
  }
}

/** Ends the process of a mount that was unmounted earlier. The command fails if that process ends by itself first. */
async function endUnmounted(mountpoint: string): Promise<string | null> {
  try {
    return await umount(mountpoint, "--disconnect");
  } catch (error) {
    if (await pollUntil(() => findRuntimeEntry(mountpoint) === null, EXIT_WAIT)) return null;
    throw error;
  }
}

async function umount(path: string, flag: string): Promise<string | null> {
  const { loss } = JSON.parse(await runKiseki(["umount", "--json", flag, path])) as { loss: string | null };
  return loss;
}
