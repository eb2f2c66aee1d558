/** The usage and condition of a volume, for the kubelet's metrics and events. */
import type { MountReport } from "#client/control/mount-report.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { servedAt } from "./mounts.ts";
import type { VolumeRecord } from "./records.ts";
import { statfsOf } from "./root-calls.ts";

const UNSERVED = "no process serves the volume's mount; if it is not being restarted, restart the pod";
const SILENT = "the process of the volume's mount does not respond; see the plugin's log";

export interface Amounts {
  readonly total: bigint;
  readonly used: bigint;
  readonly available: bigint;
}

export interface VolumeHealth {
  /** The volume's usage as df shows it, or null if it is unknown. */
  readonly usage: { readonly bytes: Amounts; readonly inodes: Amounts } | null;
  /** The volume's problem, or null if it works. */
  readonly problem: string | null;
}

async function usageOf(mountpoint: string): Promise<VolumeHealth["usage"]> {
  const space = await statfsOf(mountpoint);
  if (typeof space === "string") return null;
  const bytesOf = (blocks: string): bigint => BigInt(blocks) * BigInt(space.bsize);
  const [total, files, available] = [bytesOf(space.blocks), BigInt(space.files), BigInt(space.ffree)];
  return {
    bytes: { total, used: total - bytesOf(space.bfree), available: bytesOf(space.bavail) },
    inodes: { total: files, used: files - available, available },
  };
}

/** Why a mount that responds does not work. null: it works. */
export function problemOf(report: MountReport): string | null {
  const problems = [report.unserved ?? [], report.problems].flat();
  return problems.length === 0 ? null : problems.join("; ");
}

/** @param path a pod's directory, or the mountpoint itself */
export async function healthOf({ mountpoint }: VolumeRecord, path: string): Promise<VolumeHealth> {
  const served = servedAt(mountpoint);
  // The directory below a mount that is gone would give the figures of the machine's disk.
  if (served === null) return { usage: null, problem: UNSERVED };
  const report = await served.report();
  if (report === null) return { usage: null, problem: SILENT };
  const problem = served.mount.device === mountAt(path)?.device ? problemOf(report) : UNSERVED;
  return { usage: await usageOf(mountpoint), problem };
}
