/**
 * Creates and expands the volume of a PersistentVolumeClaim. The claim has a finalizer from the first change of the storage until its
 * PersistentVolume exists, so a claim that is deleted in between leaves nothing behind, also if no controller runs at that time.
 */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import { Code, StatusError } from "../../grpc/status.ts";
import { isConflict } from "../../kubernetes/api.ts";
import { type Claim, type PersistentVolume, pathOf, SNAPSHOT_GROUP, type StorageClass } from "../../kubernetes/objects.ts";
import { bytesOfQuantity } from "../../kubernetes/quantity.ts";
import { allowedOptions } from "../../volumes/mount-options.ts";
import { InvalidVolume, quoted } from "../../volumes/volume-error.ts";
import { parseParameters, SIDECAR_PREFIX } from "../storage/parameters.ts";
import { capacityOf, type WantedVolume } from "../storage/volumes.ts";
import { READ_ONLY_MODE } from "./access-modes.ts";
import { populatorKindOf, SNAPSHOT_ANNOTATION, sourceOf } from "./claim-source.ts";
import { FS_TYPE_PARAMETER, persistentVolumeOf, volumeNameOf } from "./persistent-volume.ts";
import { CLAIM_FINALIZER, hasFinalizer, noticeStep, type ProvisioningParts, type Step, setFinalizer } from "./step.ts";
import type { Turn } from "./work-queue.ts";

const STAGE_ANNOTATION = `${DRIVER_NAME}/stage`;
/** Kubernetes sets this annotation when no existing volume fits, and with WaitForFirstConsumer only once a pod is scheduled. */
const PROVISIONER_ANNOTATION = "volume.kubernetes.io/storage-provisioner";
/** This annotation is deprecated, but it still overrides storageClassName. */
const CLASS_ANNOTATION = "volume.beta.kubernetes.io/storage-class";

export function claimStep(claim: Claim): Step | null {
  const { metadata, spec, status } = claim;
  const isOurs = metadata.annotations?.[PROVISIONER_ANNOTATION] === DRIVER_NAME;
  if (isOurs && (spec.volumeName ?? "") === "" && metadata.deletionTimestamp === undefined) {
    const kind = populatorKindOf(claim);
    if (kind === null)
      return { operation: "provision", failureReason: "ProvisioningFailed", run: (parts, turn) => provision(parts, claim, turn) };
    const message = `waiting for a volume populator of ${kind}; without one, use a VolumeSnapshot of ${SNAPSHOT_GROUP}`;
    return noticeStep("PersistentVolumeClaim", metadata, { type: "Normal", reason: "Provisioning", message });
  }
  if (hasFinalizer(claim, CLAIM_FINALIZER))
    return { operation: "settle", failureReason: "ProvisioningCleanupFailed", run: (parts) => settle(parts, claim) };
  if (status?.phase !== "Bound") return null;
  if (bytesOf(spec.resources.requests.storage) > bytesOf(status.capacity?.storage ?? "0"))
    return { operation: "expand", failureReason: "VolumeResizeFailed", run: (parts) => expand(parts, claim) };
  const { volumeAttributesClassName: attributesClass = "" } = spec;
  if (attributesClass === "" || attributesClass === status.currentVolumeAttributesClassName) return null;
  return { operation: "notify", failureReason: "VolumeModifyFailed", run: (parts) => refuseModification(parts, claim, attributesClass) };
}

function noAttributesClass(name: string): string {
  return `VolumeAttributesClass ${quoted(name)}: ${DRIVER_NAME} supports none; use a claim without one, and a StorageClass's parameters`;
}

/** The claim's volume, or null if the claim is bound to a volume of another driver, or to none. */
async function boundVolumeOf({ api }: ProvisioningParts, { metadata, spec }: Claim): Promise<PersistentVolume | null> {
  const volume = await api.get<PersistentVolume>(pathOf("persistentvolumes", { name: spec.volumeName ?? "" }));
  return volume?.spec.csi?.driver === DRIVER_NAME && volume.spec.claimRef?.uid === metadata.uid ? volume : null;
}

async function refuseModification(parts: ProvisioningParts, claim: Claim, attributesClass: string): Promise<void> {
  if ((await boundVolumeOf(parts, claim)) === null) return;
  const message = noAttributesClass(attributesClass);
  await parts.events.record("PersistentVolumeClaim", claim.metadata, { type: "Warning", reason: "VolumeModifyFailed", message });
}

/** The API server stores only valid sizes. */
function bytesOf(quantity: string): bigint {
  return bytesOfQuantity(quantity) ?? 0n;
}

function claimPath({ metadata }: Claim): string {
  return pathOf("persistentvolumeclaims", metadata);
}

async function hasPersistentVolume({ api }: ProvisioningParts, claim: Claim): Promise<boolean> {
  return (await api.get(pathOf("persistentvolumes", { name: volumeNameOf(claim) }))) !== null;
}

/** Kubernetes then binds the claim, which leads to `settle`. */
async function provision(parts: ProvisioningParts, claim: Claim, { stop, freeSlot }: Turn): Promise<void> {
  const { api, events, volumes } = parts;
  // First, because 0.4.0 has created PersistentVolumes for such claims, which Kubernetes never binds.
  if (claim.spec.volumeAttributesClassName) throw new InvalidVolume(noAttributesClass(claim.spec.volumeAttributesClassName));
  if (await hasPersistentVolume(parts, claim)) return;
  const report = (reason: string, message: string): Promise<void> =>
    events.record("PersistentVolumeClaim", claim.metadata, { type: "Normal", reason, message });
  const storageClass = await classOf(parts, claim);
  const wanted = await wantedBy(parts, claim, storageClass);
  await setFinalizer(api, claimPath(claim), claim, CLAIM_FINALIZER, true);
  await report("Provisioning", `creating volume ${wanted.name}${wanted.source === "" ? "" : ` from snapshot ${wanted.source}`}`);
  const onProgress = (message: string): Promise<void> => {
    freeSlot();
    return report("Copying", message);
  };
  const volume = await volumes.create(wanted, { stop, onProgress });
  await api.create(pathOf("persistentvolumes"), persistentVolumeOf(claim, storageClass, volume)).catch((error: unknown) => {
    // Another controller was faster.
    if (!isConflict(error)) throw error;
  });
  await report("ProvisioningSucceeded", `created volume ${volume.id}`);
}

/** The claim is bound, perhaps to another volume, or is being deleted. */
async function settle(parts: ProvisioningParts, claim: Claim): Promise<void> {
  const isHandedOver = claim.spec.volumeName === volumeNameOf(claim) || (await hasPersistentVolume(parts, claim));
  if (!isHandedOver) await parts.volumes.abandon(volumeNameOf(claim));
  await setFinalizer(parts.api, claimPath(claim), claim, CLAIM_FINALIZER, false);
}

async function classOf({ api }: ProvisioningParts, { metadata, spec }: Claim): Promise<StorageClass> {
  const name = metadata.annotations?.[CLASS_ANNOTATION] ?? spec.storageClassName ?? "";
  const found = await api.get<StorageClass>(pathOf("storageclasses", { name }));
  if (found?.provisioner === DRIVER_NAME) return found;
  throw new StatusError(Code.notFound, `there is no StorageClass ${quoted(name)} with the provisioner ${DRIVER_NAME}; create it`);
}

async function wantedBy({ api }: ProvisioningParts, claim: Claim, storageClass: StorageClass): Promise<WantedVolume> {
  const { metadata, spec } = claim;
  if (spec.volumeMode === "Block") throw new InvalidVolume("a volume is a filesystem, and no block device; use volumeMode Filesystem");
  if (spec.selector !== undefined) throw new InvalidVolume("a claim with a selector binds only an existing volume; remove the selector");
  // A misspelt annotation would give an empty volume in place of a dataset.
  const known = [SNAPSHOT_ANNOTATION, STAGE_ANNOTATION];
  const unknown = Object.keys(metadata.annotations ?? {}).find((key) => key.startsWith(`${DRIVER_NAME}/`) && !known.includes(key));
  if (unknown !== undefined) throw new InvalidVolume(`annotation ${quoted(unknown)}: unknown; use ${known.join(" or ")}`);
  const reserved = Object.keys(storageClass.parameters ?? {}).find((key) => key.startsWith(SIDECAR_PREFIX) && key !== FS_TYPE_PARAMETER);
  if (reserved !== undefined) {
    const cause = reserved.includes("secret") ? "dynamic volumes need no Secret" : "unknown";
    throw new InvalidVolume(`StorageClass parameter ${reserved}: ${cause}; remove it`);
  }
  allowedOptions(storageClass.mountOptions ?? []);
  const stage = metadata.annotations?.[STAGE_ANNOTATION];
  const parameters = parseParameters({ ...storageClass.parameters, ...(stage === undefined ? {} : { stage }) });
  const source = await sourceOf(api, claim, parameters);
  const isReadOnly = spec.accessModes.every((mode) => mode === READ_ONLY_MODE);
  if (stage !== undefined && (source === "" || !isReadOnly))
    throw new InvalidVolume(`annotation ${STAGE_ANNOTATION}: only a ReadOnlyMany claim of a snapshot is staged; remove it`);
  return { name: volumeNameOf(claim), capacity: capacityOf(bytesOf(spec.resources.requests.storage)), source, isReadOnly, parameters };
}

/** The quota first, so that Kubernetes never shows space that a pod cannot use. */
async function expand(parts: ProvisioningParts, claim: Claim): Promise<void> {
  const { api, events, volumes } = parts;
  const volume = await boundVolumeOf(parts, claim);
  if (volume?.spec.csi === undefined) return;
  const path = pathOf("persistentvolumes", volume.metadata);
  const [requested, present] = [claim.spec.resources.requests.storage, volume.spec.capacity.storage];
  const capacity = { storage: bytesOf(requested) > bytesOf(present) ? requested : present };
  await volumes.expand(volume.spec.csi.volumeHandle, capacityOf(bytesOf(capacity.storage)));
  await api.patch(path, { metadata: { resourceVersion: volume.metadata.resourceVersion }, spec: { capacity } });
  await api.patch(`${claimPath(claim)}/status`, { metadata: { resourceVersion: claim.metadata.resourceVersion }, status: { capacity } });
  const message = `the volume has ${capacity.storage} now`;
  await events.record("PersistentVolumeClaim", claim.metadata, { type: "Normal", reason: "VolumeResizeSuccessful", message });
}
