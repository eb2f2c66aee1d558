/** Which pods use which volume. Everything is read from the API server for each request, because stale data would give out keys. */
import { GenerationCache } from "#client/crypto/generation-cache.ts";
import { DRIVER_NAME } from "../../grpc/identity.ts";
import type { KubernetesApi } from "../../kubernetes/api.ts";
import { type Claim, type PersistentVolume, type Pod, pathOf } from "../../kubernetes/objects.ts";
import type { MachineRequest } from "../../machine-api/messages.ts";
import { parseHandle } from "../../volumes/handle.ts";

/** A kubelet creates such pods itself, so they prove nothing. */
const MIRROR_ANNOTATION = "kubernetes.io/config.mirror";
const CACHED_NAMES_MAX = 4_096;

export interface Use {
  readonly pod: Pod;
  /** Whether the PersistentVolume allows writes. */
  readonly isWritable: boolean;
}

/**
 * Whether a pod's containers have ended for good, and the kubelet unmounts its volumes. A pod that is being deleted stays until that is
 * done.
 */
export function hasFinished({ metadata, status }: Pod): boolean {
  return (status?.phase === "Succeeded" || status?.phase === "Failed") && metadata.deletionTimestamp === undefined;
}

/** The pod's claims. `isEphemeral` says that the claim was created for this pod. */
function claimsOf({ metadata, spec }: Pod): { name: string; isEphemeral: boolean }[] {
  if (metadata.annotations?.[MIRROR_ANNOTATION] !== undefined) return [];
  return (spec.volumes ?? []).flatMap(({ name, persistentVolumeClaim, ephemeral }) => {
    const claim = ephemeral === undefined ? persistentVolumeClaim?.claimName : `${metadata.name}-${name}`;
    return claim === undefined ? [] : [{ name: claim, isEphemeral: ephemeral !== undefined }];
  });
}

/** The volume's handle, or null if it belongs to another driver or has its own grant. */
function handleOf({ spec: { csi } }: PersistentVolume): string | null {
  return csi?.driver === DRIVER_NAME && csi.nodeStageSecretRef === undefined ? csi.volumeHandle : null;
}

function secretOf({ spec: { csi } }: PersistentVolume): string | null {
  return csi?.nodeStageSecretRef === undefined ? null : `${csi.nodeStageSecretRef.namespace}/${csi.nodeStageSecretRef.name}`;
}

function allowsWrites({ spec }: PersistentVolume): boolean {
  const isReadOnly = spec.csi?.readOnly === true || spec.accessModes.every((mode) => mode === "ReadOnlyMany");
  return !isReadOnly && parseHandle(spec.csi?.volumeHandle ?? "")?.snapshot === null;
}

export class VolumeUse {
  readonly #api: KubernetesApi;
  /** The PersistentVolumes that had each handle. This is only a hint, which saves listing them all. */
  readonly #names = new GenerationCache<string, readonly string[]>(CACHED_NAMES_MAX);

  constructor(api: KubernetesApi) {
    this.#api = api;
  }

  /** The machine's pods that use the volume, finished ones too. It may stop searching once `isEnough` holds. @throws ApiError */
  async onMachine(machine: string, handle: string, isEnough: (uses: readonly Use[]) => boolean): Promise<Use[]> {
    const api = this.#api;
    const usesOf = async (volumes: readonly (PersistentVolume | null)[]): Promise<Use[]> => {
      const matching = volumes.filter((volume): volume is PersistentVolume => volume !== null && handleOf(volume) === handle);
      return (await Promise.all(matching.map((volume) => this.#usesOf(volume, machine)))).flat();
    };
    // A dynamic volume's handle ends with the name of its PersistentVolume.
    const likely = this.#names.get(handle) ?? [handle.slice(handle.indexOf("#") + 1)];
    const isName = (name: string): boolean => /^[a-z0-9][a-z0-9.-]*$/.test(name);
    const read = likely.filter(isName).map((name) => api.get<PersistentVolume>(pathOf("persistentvolumes", { name })));
    const uses = await usesOf(await Promise.all(read));
    if (isEnough(uses)) return uses;
    const { items } = await api.list<PersistentVolume>(pathOf("persistentvolumes"), {}, ({ spec }) => spec.csi?.volumeHandle === handle);
    const names = items.map(({ metadata }) => metadata.name);
    this.#names.set(handle, names);
    return await usesOf(items);
  }

  /** See the request `share`. @throws ApiError */
  async mayShare(machine: string, { volume: handle, persistentVolume: name, hasSecret }: MachineRequest<"share">): Promise<boolean> {
    const hasHandle = ({ spec: { csi } }: PersistentVolume): boolean => csi?.driver === DRIVER_NAME && csi.volumeHandle === handle;
    const own = await this.#api.get<PersistentVolume>(pathOf("persistentvolumes", { name }));
    if (own === null || !hasHandle(own) || hasSecret !== (secretOf(own) !== null)) return false;
    if (!hasSecret) return true;
    // Neither side knows whose Secret the kubelet has staged with, so no other may be possible.
    const isRival = (other: PersistentVolume): boolean => hasHandle(other) && ![null, secretOf(own)].includes(secretOf(other));
    const { items } = await this.#api.list<PersistentVolume>(pathOf("persistentvolumes"), {}, isRival);
    return (await Promise.all(items.map((other) => this.#usesOf(other, machine)))).flat().every(({ pod }) => hasFinished(pod));
  }

  async #usesOf(volume: PersistentVolume, machine: string): Promise<Use[]> {
    const { namespace, name, uid } = volume.spec.claimRef ?? {};
    if (namespace === undefined || name === undefined) return [];
    const [claim, { items }] = await Promise.all([
      this.#api.get<Claim>(pathOf("persistentvolumeclaims", { namespace, name })),
      this.#api.list<Pod>(pathOf("pods", { namespace }), { fieldSelector: `spec.nodeName=${machine}` }),
    ]);
    // A released volume still names its former claim, and a user can create another of that name.
    if (claim === null || claim.metadata.uid !== uid || claim.spec.volumeName !== volume.metadata.name) return [];
    const owns = ({ metadata }: Pod): boolean => claim.metadata.ownerReferences?.some((owner) => owner.uid === metadata.uid) === true;
    const pods = items.filter((pod) => claimsOf(pod).some((used) => used.name === name && (!used.isEphemeral || owns(pod))));
    return pods.map((pod) => ({ pod, isWritable: allowsWrites(volume) }));
  }

  /** Calls `onUse` for each unfinished pod of the wanted volumes. It checks less than onMachine, so it may report more. @throws ApiError */
  async scan(isWanted: (handle: string) => boolean, onUse: (handle: string, machine: string) => void): Promise<void> {
    const api = this.#api;
    const { items } = await api.list<PersistentVolume>(pathOf("persistentvolumes"), {}, (volume) => isWanted(handleOf(volume) ?? ""));
    for (const [namespace, volumes] of Map.groupBy(items, ({ spec }) => spec.claimRef?.namespace)) {
      if (namespace === undefined) continue;
      const byClaim = Map.groupBy(volumes, ({ spec }) => spec.claimRef?.name);
      // No pod is kept: a namespace can have very many.
      await api.list<Pod>(pathOf("pods", { namespace }), {}, (pod) => {
        const used = hasFinished(pod) ? [] : claimsOf(pod).flatMap(({ name }) => byClaim.get(name) ?? []);
        for (const volume of used) onUse(handleOf(volume) ?? "", pod.spec.nodeName ?? "");
        return false;
      });
    }
  }
}
