/**
 * Decides whether a pod may use the staged mount of its volume. The kubelet stages a handle once, also if several PersistentVolumes have it.
 * The mount then has the grant and the options of the first, and only the calls to publish show that there are others.
 */

import { identityOf } from "#client/crypto/credentials.ts";
import { pollUntil } from "#common/async/poll.ts";
import { describeCertificate } from "#common/pki/certificates.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { isSameEffect } from "../volumes/mount-options.ts";
import { InvalidVolume } from "../volumes/volume-error.ts";
import type { Grants } from "./grants.ts";
import { type ServedMount, unresponsive } from "./mounts.ts";
import type { PersistentVolume, VolumeRecord } from "./records.ts";

/** A mount looks at its credentials file every second, and then asks the node. */
const CHANGE = { timeoutMs: 5_000, everyMs: 250 };
const OWN_HANDLE = "give each PersistentVolume a volumeHandle of its own, by appending #TEXT";

/** No field of a call names the PersistentVolume, but the pod's directory does. Empty for a path of another form. */
export function persistentVolumeName(target: string): string {
  return /\/kubernetes\.io~csi\/([^/]+)\/mount$/.exec(target)?.[1] ?? "";
}

/** The id of the mount that one pod has for itself, because it cannot use the staged one. No handle has a space. */
export function separateId(handle: string, target: string): string {
  return `${handle} ${target}`;
}

const isSameTree = (mounted: VolumeRecord, wanted: VolumeRecord): boolean =>
  mounted.subdir === wanted.subdir && mounted.namespace === wanted.namespace && mounted.snapshot === wanted.snapshot;

const conflict = ({ id }: VolumeRecord, how: string, remedy = OWN_HANDLE): StatusError =>
  new StatusError(Code.alreadyExists, `volume ${id} is mounted on this machine ${how}; ${remedy}`);

/** @throws StatusError if a pod would get other files than it asks for */
export function requireSameTree(mounted: VolumeRecord, wanted: VolumeRecord): void {
  if (!isSameTree(mounted, wanted)) throw conflict(wanted, "with other attributes");
}

/** Whether the mount was staged for a PersistentVolume of this name. A record of release 0.4.0 has only its targets to tell. */
export function isStagedFor({ persistentVolume, targets: [first] }: VolumeRecord, { name }: PersistentVolume): boolean {
  return name === (persistentVolume?.name ?? (first === undefined ? name : persistentVolumeName(first)));
}

/** A mount shows which grant it uses only by this time. */
const expiryOf = (credentials: string): string =>
  describeCertificate(identityOf("the volume's Secret", Buffer.from(credentials)).cert).notAfter.toISOString();

/** A mount keeps its old grant if the one in its file is revoked or gives less access. @throws StatusError */
export async function usesGrant({ id }: VolumeRecord, { control }: ServedMount, credentials: string): Promise<boolean> {
  const { node } = await control.stats().catch(() => Promise.reject(unresponsive(id)));
  return node.credentialsExpire === expiryOf(credentials) && node.renewalFailure === null;
}

/** Whether the mount changes from the grant `before` to the one that its file has now. @throws StatusError */
export async function changesGrant(volume: VolumeRecord, served: ServedMount, before: string, now: string): Promise<boolean> {
  return expiryOf(before) !== expiryOf(now) && (await pollUntil(() => usesGrant(volume, served, now), CHANGE));
}

export interface Newcomer {
  /** The volume's record, as the pod's PersistentVolume would be staged. */
  readonly volume: VolumeRecord;
  readonly persistentVolume: PersistentVolume;
  readonly isReadOnly: boolean;
}

/**
 * Whether a pod with a Secret may share the staged mount. If not, it needs a mount of its own, whatever its grant is.
 * @throws StatusError, InvalidVolume
 */
export function mayShareWithSecret(staged: VolumeRecord, { volume, persistentVolume, isReadOnly }: Newcomer): boolean {
  if (!isStagedFor(staged, persistentVolume)) return false;
  if (!staged.hasOwnGrant)
    throw new InvalidVolume(`volume ${staged.id} has a nodePublishSecretRef only; name its Secret in nodeStageSecretRef too`);
  requireSameTree(staged, volume);
  return isSameEffect(staged.options, volume.options) && (isReadOnly || !staged.isReadOnly);
}

/** A pod without a Secret has nothing to mount with. @throws StatusError unless the staged mount is right for it */
export function requireShareable(staged: VolumeRecord, { volume, persistentVolume, isReadOnly }: Newcomer): void {
  requireSameTree(staged, volume);
  const { namespace, hasSecret } = staged.persistentVolume ?? persistentVolume;
  // A PersistentVolume has one claim, so its pods are of one Kubernetes namespace.
  const isSame = isStagedFor(staged, persistentVolume) && namespace === persistentVolume.namespace && !hasSecret;
  if (staged.hasOwnGrant && !isSame) throw conflict(volume, "with the Secret of another PersistentVolume");
  if (staged.isReadOnly && !isReadOnly) throw conflict(volume, "read-only", isSame ? "end its other pods here" : OWN_HANDLE);
  // The mountOptions of one PersistentVolume can be edited. They apply to its next mount.
  if (!isSame && !isSameEffect(staged.options, volume.options)) throw conflict(volume, "with other mount options");
}

/** No call to publish shows a nodeStageSecretRef, so the controller looks at each further PersistentVolume. @throws StatusError */
export async function requireOwnGrant(staged: VolumeRecord, { volume, persistentVolume }: Newcomer, grants: Grants): Promise<void> {
  if (staged.persistentVolume?.name === persistentVolume.name) return;
  // Without its response, only the first is taken for the one that the kubelet has staged.
  if (!((await grants.isFor(staged, persistentVolume.name)) ?? isStagedFor(staged, persistentVolume)))
    throw conflict(volume, "with a grant that may be another PersistentVolume's");
}
