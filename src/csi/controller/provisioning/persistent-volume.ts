/** The PersistentVolume of a claim. */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import type { Claim, StorageClass } from "../../kubernetes/objects.ts";
import { SIDECAR_PREFIX } from "../storage/parameters.ts";
import type { Volume } from "../storage/volumes.ts";
import { writableFirst } from "./access-modes.ts";
import { PROVISIONED_BY, VOLUME_FINALIZER } from "./step.ts";

/** This parameter is only recorded: the node plugin ignores the type. */
export const FS_TYPE_PARAMETER = `${SIDECAR_PREFIX}fstype`;

export function volumeNameOf({ metadata }: Claim): string {
  return `pvc-${metadata.uid}`;
}

/** The driver has no topology of its own, but a class can keep its volumes' pods on some machines. */
function nodeAffinityOf({ allowedTopologies = [] }: StorageClass): object | undefined {
  const nodeSelectorTerms = allowedTopologies.map(({ matchLabelExpressions = [] }) => ({
    matchExpressions: matchLabelExpressions.map(({ key, values }) => ({ key, operator: "In", values })),
  }));
  return nodeSelectorTerms.length === 0 ? undefined : { required: { nodeSelectorTerms } };
}

export function persistentVolumeOf(claim: Claim, storageClass: StorageClass, { id, attributes }: Volume): object {
  const { namespace, name, uid } = claim.metadata;
  return {
    metadata: { name: volumeNameOf(claim), annotations: { [PROVISIONED_BY]: DRIVER_NAME }, finalizers: [VOLUME_FINALIZER] },
    spec: {
      capacity: { storage: claim.spec.resources.requests.storage },
      accessModes: writableFirst(claim.spec.accessModes),
      volumeMode: "Filesystem",
      storageClassName: storageClass.metadata.name,
      persistentVolumeReclaimPolicy: storageClass.reclaimPolicy ?? "Delete",
      mountOptions: storageClass.mountOptions,
      nodeAffinity: nodeAffinityOf(storageClass),
      claimRef: { apiVersion: "v1", kind: "PersistentVolumeClaim", namespace, name, uid },
      csi: { driver: DRIVER_NAME, volumeHandle: id, volumeAttributes: attributes, fsType: storageClass.parameters?.[FS_TYPE_PARAMETER] },
    },
  };
}
