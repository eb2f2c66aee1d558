/**
 * The snapshot that a claim starts from. A claim is a user's input, and the controller can read every namespace of the tenant. So a claim
 * gets only a snapshot that belongs to its own Kubernetes namespace, or that its StorageClass shares with that.
 */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import { Code, StatusError } from "../../grpc/status.ts";
import type { KubernetesApi } from "../../kubernetes/api.ts";
import {
  type Claim,
  type DataSource,
  type PersistentVolume,
  pathOf,
  SNAPSHOT_GROUP,
  type VolumeSnapshot,
  type VolumeSnapshotContent,
} from "../../kubernetes/objects.ts";
import { parseAttributes } from "../../volumes/attributes.ts";
import { parseHandle } from "../../volumes/handle.ts";
import { InvalidVolume, quoted } from "../../volumes/volume-error.ts";
import { ALL_READERS, type ClassParameters } from "../storage/parameters.ts";
import { CLAIM_FINALIZER, hasFinalizer } from "./step.ts";

export const SNAPSHOT_ANNOTATION = `${DRIVER_NAME}/snapshot`;
const OF_CLAIM = /^pvc\/([a-z0-9][a-z0-9.-]{0,252})@([^#]+)$/;

function dataSourceOf({ spec }: Claim): DataSource | undefined {
  return spec.dataSourceRef ?? spec.dataSource;
}

function isVolumeSnapshot({ apiGroup, kind }: DataSource): boolean {
  return apiGroup === SNAPSHOT_GROUP && kind === "VolumeSnapshot";
}

/** The kind of a claim's source, if that is a custom resource. That resource's populator creates the volume, through a claim of its own. */
export function populatorKindOf(claim: Claim): string | null {
  const source = dataSourceOf(claim);
  return source?.apiGroup && !isVolumeSnapshot(source) ? `${source.kind}.${source.apiGroup}` : null;
}

/** The snapshot's id, or "" for an empty volume. @throws InvalidVolume, StatusError, ApiError */
export async function sourceOf(api: KubernetesApi, claim: Claim, parameters: ClassParameters): Promise<string> {
  const { namespace, annotations } = claim.metadata;
  const [source, named] = [dataSourceOf(claim), annotations?.[SNAPSHOT_ANNOTATION]?.trim()];
  if (named === undefined) return source === undefined ? "" : await ofDataSource(api, claim, source);
  if (source !== undefined) throw new InvalidVolume(`the claim has a dataSource and the annotation ${SNAPSHOT_ANNOTATION}; remove one`);
  const [, claimName, snapshot] = OF_CLAIM.exec(named) ?? [];
  if (claimName !== undefined) return `${await namespaceOfClaim(api, namespace, claimName)}@${snapshot}`;
  const handle = parseHandle(named);
  if (handle?.snapshot == null || handle.suffix !== null)
    throw new InvalidVolume(`annotation ${SNAPSHOT_ANNOTATION}: expected NAMESPACE@SNAPSHOT or pvc/CLAIM@SNAPSHOT, got ${quoted(named)}`);
  const isReader = parameters.datasetReaders.some((reader) => reader === namespace || reader === ALL_READERS);
  if (isReader && parameters.datasets.includes(handle.namespace)) return named;
  const remedy = "an administrator can allow it with a StorageClass's parameters datasets and datasetReaders";
  throw new StatusError(Code.permissionDenied, `the StorageClass does not share ${handle.namespace} with ${namespace}; ${remedy}`);
}

async function ofDataSource(api: KubernetesApi, claim: Claim, source: DataSource): Promise<string> {
  const [{ namespace }, { name }] = [claim.metadata, source];
  if (!isVolumeSnapshot(source))
    throw new InvalidVolume(`a claim cannot be cloned; use a VolumeSnapshot, or the annotation ${SNAPSHOT_ANNOTATION}: pvc/CLAIM@SNAPSHOT`);
  if ((source.namespace ?? namespace) !== namespace)
    throw new StatusError(Code.permissionDenied, `VolumeSnapshot ${name} is in another Kubernetes namespace; use one in ${namespace}`);
  const snapshot = await api.get<VolumeSnapshot>(pathOf("volumesnapshots", { namespace, name }));
  // The deletion of a VolumeSnapshot waits for its pending claims, so a copy that has started must go on.
  if (snapshot === null || (snapshot.metadata.deletionTimestamp !== undefined && !hasFinalizer(claim, CLAIM_FINALIZER)))
    throw new StatusError(Code.notFound, `VolumeSnapshot ${quoted(name)} does not exist in ${namespace}, or is being deleted; create it`);
  const { boundVolumeSnapshotContentName: contentName, readyToUse } = snapshot.status ?? {};
  const content =
    contentName === undefined ? null : await api.get<VolumeSnapshotContent>(pathOf("volumesnapshotcontents", { name: contentName }));
  const id = content?.status?.snapshotHandle;
  if (readyToUse !== true || content === null || id === undefined)
    throw new StatusError(Code.unavailable, `VolumeSnapshot ${name} is not ready yet; see: kubectl describe volumesnapshot ${name}`);
  // Anyone can point a VolumeSnapshot at a content. Only the content's own reference proves whose it is.
  if (content.spec.volumeSnapshotRef.uid !== snapshot.metadata.uid)
    throw new StatusError(Code.permissionDenied, `the content of VolumeSnapshot ${name} belongs to another one; use your own`);
  if (content.spec.driver !== DRIVER_NAME)
    throw new InvalidVolume(`VolumeSnapshot ${name} is of the driver ${content.spec.driver}; use a StorageClass of that driver`);
  return id;
}

/** Pods of that claim can already read the namespace's snapshots, in .kiseki/snapshots. */
async function namespaceOfClaim(api: KubernetesApi, namespace: string, name: string): Promise<string> {
  const claim = await api.get<Claim>(pathOf("persistentvolumeclaims", { namespace, name }));
  const volumeName = claim?.spec.volumeName ?? "";
  const volume = volumeName === "" ? null : await api.get<PersistentVolume>(pathOf("persistentvolumes", { name: volumeName }));
  const { csi, claimRef } = volume?.spec ?? {};
  if (csi?.driver !== DRIVER_NAME || claimRef?.uid !== claim?.metadata.uid)
    throw new StatusError(Code.notFound, `no claim ${name} in ${namespace} is bound to a volume of ${DRIVER_NAME}; check the annotation`);
  const handle = parseHandle(csi.volumeHandle);
  // A volume with a Secret of its own gives only what that grant allows.
  const isWhole = parseAttributes(csi.volumeAttributes ?? {}).subdir === "/" && csi.nodeStageSecretRef === undefined;
  if (handle !== null && handle.snapshot === null && isWhole) return handle.namespace;
  const remedy = "ask an administrator to share the snapshot";
  throw new StatusError(Code.permissionDenied, `claim ${name} has only a subdirectory, a snapshot or its own grant; ${remedy}`);
}
