/** What the steps of claims and of PersistentVolumes have in common. */
import { DRIVER_NAME } from "../../grpc/identity.ts";
import type { KubernetesApi } from "../../kubernetes/api.ts";
import type { Events, Notice } from "../../kubernetes/events.ts";
import type { KubernetesObject, Metadata } from "../../kubernetes/objects.ts";
import type { Volumes } from "../storage/volumes.ts";
import type { Turn } from "./work-queue.ts";

/** csi-provisioner's own marks on a PersistentVolume, so that a cluster can change between it and built-in provisioning. */
export const PROVISIONED_BY = "pv.kubernetes.io/provisioned-by";
export const VOLUME_FINALIZER = "external-provisioner.volume.kubernetes.io/finalizer";
/** See claims.ts. */
export const CLAIM_FINALIZER = `${DRIVER_NAME}/provisioning`;

export interface ProvisioningParts {
  readonly api: KubernetesApi;
  readonly events: Events;
  readonly volumes: Volumes;
}

/** The work that an object needs in its present state. */
export interface Step {
  /** The step's name in the metrics. */
  readonly operation: string;
  /** The reason in the event that reports an error. */
  readonly failureReason: string;
  run(parts: ProvisioningParts, turn: Turn): Promise<void>;
}

/** A step that reports a state that the driver leaves as it is. It is not repeated until the object changes. */
export function noticeStep(kind: "PersistentVolume" | "PersistentVolumeClaim", about: Metadata, notice: Notice): Step {
  return { operation: "notify", failureReason: notice.reason, run: ({ events }) => events.record(kind, about, notice) };
}

export function hasFinalizer({ metadata }: KubernetesObject, name: string): boolean {
  return metadata.finalizers?.includes(name) === true;
}

/** Fails with a conflict if the object has changed. */
export async function setFinalizer(
  api: KubernetesApi,
  path: string,
  object: KubernetesObject,
  name: string,
  isSet: boolean,
): Promise<void> {
  if (hasFinalizer(object, name) === isSet) return;
  const { resourceVersion, finalizers = [] } = object.metadata;
  const changed = isSet ? [...finalizers, name] : finalizers.filter((other) => other !== name);
  await api.patch(path, { metadata: { resourceVersion, finalizers: changed } });
}
