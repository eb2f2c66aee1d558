/** Deletes the volume of a PersistentVolume whose claim is gone. Its finalizer keeps a PersistentVolume that is deleted before its claim. */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import { type PersistentVolume, pathOf } from "../../kubernetes/objects.ts";
import { hasFinalizer, noticeStep, PROVISIONED_BY, type ProvisioningParts, type Step, setFinalizer, VOLUME_FINALIZER } from "./step.ts";

export function reclaimStep(volume: PersistentVolume): Step | null {
  const { metadata, spec, status } = volume;
  if (spec.csi?.driver !== DRIVER_NAME) return null;
  const outlivesClaim = spec.persistentVolumeReclaimPolicy !== "Delete";
  if (metadata.annotations?.[PROVISIONED_BY] !== DRIVER_NAME) {
    if (outlivesClaim || status?.phase !== "Released") return null;
    const message = "the driver deletes no static volume; delete this PersistentVolume, and its data with: kiseki namespace delete";
    return noticeStep("PersistentVolume", metadata, { type: "Warning", reason: "VolumeFailedDelete", message });
  }
  const isDeleting = metadata.deletionTimestamp !== undefined;
  if (isDeleting && !hasFinalizer(volume, VOLUME_FINALIZER)) return null;
  const step = { operation: "reclaim", failureReason: "VolumeFailedDelete" };
  const { volumeHandle } = spec.csi;
  // The phase lags behind an administrator who removes the reference to use the volume again.
  if (!outlivesClaim && status?.phase === "Released" && spec.claimRef?.uid !== undefined)
    return { ...step, run: (parts) => reclaim(parts, volume, volumeHandle) };
  // csi-provisioner removes the finalizer while the policy is Retain.
  const lacksFinalizer = !outlivesClaim && status?.phase === "Bound" && !hasFinalizer(volume, VOLUME_FINALIZER);
  if (!(isDeleting ? outlivesClaim || spec.claimRef?.uid === undefined : lacksFinalizer)) return null;
  return { ...step, run: ({ api }) => setFinalizer(api, pathOf("persistentvolumes", metadata), volume, VOLUME_FINALIZER, !isDeleting) };
}

async function reclaim({ api, volumes }: ProvisioningParts, volume: PersistentVolume, handle: string): Promise<void> {
  const path = pathOf("persistentvolumes", volume.metadata);
  await volumes.delete(handle);
  await setFinalizer(api, path, volume, VOLUME_FINALIZER, false);
  await api.delete(path, { uid: volume.metadata.uid });
}
