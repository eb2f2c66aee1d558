/** The kubelet tells a driver only the first access mode of a PersistentVolume. So a volume that may be written must not start with ReadOnlyMany. */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import { type PersistentVolume, pathOf } from "../../kubernetes/objects.ts";
import { noticeStep, PROVISIONED_BY, type Step } from "./step.ts";

export const READ_ONLY_MODE = "ReadOnlyMany";

export function writableFirst(modes: readonly string[]): string[] {
  return modes.toSorted((a, b) => Number(a === READ_ONLY_MODE) - Number(b === READ_ONLY_MODE));
}

/** The volumes that csi-provisioner or release 0.4.0 has created keep the order of the claim. A static volume is its author's to change. */
export function accessModesStep({ metadata, spec }: PersistentVolume): Step | null {
  const accessModes = writableFirst(spec.accessModes);
  if (spec.csi?.driver !== DRIVER_NAME || accessModes[0] === spec.accessModes[0] || metadata.deletionTimestamp !== undefined) return null;
  if (metadata.annotations?.[PROVISIONED_BY] !== DRIVER_NAME) {
    const message = `pods cannot write, because the kubelet uses only the first access mode; list ${accessModes[0]} first`;
    return noticeStep("PersistentVolume", metadata, { type: "Warning", reason: "VolumeReadOnly", message });
  }
  const patch = { metadata: { resourceVersion: metadata.resourceVersion }, spec: { accessModes } };
  return {
    operation: "reorder",
    failureReason: "VolumeReadOnly",
    run: async ({ api }) => void (await api.patch(pathOf("persistentvolumes", metadata), patch)),
  };
}
