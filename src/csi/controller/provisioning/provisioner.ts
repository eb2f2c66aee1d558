/**
 * Built-in provisioning, expansion and deletion: the work of csi-provisioner and csi-resizer, and the entry to this directory.
 * A watch only says which object to look at. Each job reads it again, and changes it on condition of that version.
 *
 *   claims.ts             creates and expands the volume of a claim
 *   claim-source.ts       which snapshot a claim may start from
 *   persistent-volume.ts  the object that describes a new volume
 *   access-modes.ts       keeps a writable volume from being mounted read-only
 *   reclaim.ts            deletes the volume of a released PersistentVolume
 */
import type { Logger } from "#common/log.ts";
import { statusOf } from "../../grpc/status.ts";
import { isConflict } from "../../kubernetes/api.ts";
import { follow } from "../../kubernetes/follow.ts";
import { type Claim, type PersistentVolume, pathOf } from "../../kubernetes/objects.ts";
import { accessModesStep } from "./access-modes.ts";
import { claimStep } from "./claims.ts";
import { reclaimStep } from "./reclaim.ts";
import type { ProvisioningParts, Step } from "./step.ts";
import { type Turn, WorkQueue } from "./work-queue.ts";

/** After so many conflicts in a row, a job waits like after any other failure. */
const CONFLICTS_MAX = 5;

export interface ProvisionerParts extends ProvisioningParts {
  readonly log: Logger;
  /** Runs `work`, and records it in the metrics. */
  measure<T>(operation: string, work: () => Promise<T>): Promise<T>;
}

/** Resolves after `stop`, and never rejects. `isBuiltIn` is false if the sidecars provision, which leaves only the access modes. */
export async function provision(parts: ProvisionerParts, isBuiltIn: boolean, stop: AbortSignal): Promise<void> {
  const queue = new WorkQueue(stop);
  const watch = <T extends Claim | PersistentVolume>(
    resource: "persistentvolumeclaims" | "persistentvolumes",
    stepOf: (object: T) => Step | null,
  ): Promise<void> => {
    const onObject = ({ metadata }: T): void => {
      const path = pathOf(resource, metadata);
      // Ends a copy. Other steps ignore it.
      if (metadata.deletionTimestamp !== undefined) queue.interrupt(path);
      queue.request(path, (turn) => reconcile(parts, path, stepOf, turn));
    };
    return follow<T>(parts.api, pathOf(resource), { isWanted: (object) => stepOf(object) !== null, onObject }, parts.log, stop);
  };
  if (!isBuiltIn) return await watch("persistentvolumes", accessModesStep);
  const volumeStep = (volume: PersistentVolume): Step | null => reclaimStep(volume) ?? accessModesStep(volume);
  await Promise.all([watch("persistentvolumeclaims", claimStep), watch("persistentvolumes", volumeStep)]);
}

/** A Job. */
async function reconcile<T extends Claim | PersistentVolume>(
  parts: ProvisionerParts,
  path: string,
  stepOf: (object: T) => Step | null,
  turn: Turn,
): Promise<boolean> {
  const { api, events, log, measure } = parts;
  for (let conflicts = 0; conflicts < CONFLICTS_MAX; conflicts++) {
    let object: T | null = null;
    let step: Step | null = null;
    try {
      object = await api.get<T>(path);
      const due = object === null ? null : stepOf(object);
      step = due;
      if (due !== null) await measure(due.operation, () => due.run(parts, turn));
      return true;
    } catch (error) {
      if (isConflict(error)) continue;
      if (turn.stop.aborted) return false;
      const { message } = statusOf(error);
      log.warn({ object: path, operation: step?.operation }, message);
      if (object === null || step === null) return false;
      const kind = object.metadata.namespace === undefined ? "PersistentVolume" : "PersistentVolumeClaim";
      await events.record(kind, object.metadata, { type: "Warning", reason: step.failureReason, message });
      return false;
    }
  }
  return false;
}
