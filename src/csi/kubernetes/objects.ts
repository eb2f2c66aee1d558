/** The fields of Kubernetes objects that the driver reads, and the paths of those objects. The API server has validated them. */

type Texts = Readonly<Record<string, string>>;

export interface Metadata {
  readonly name: string;
  /** The Kubernetes namespace, which is absent for an object of the whole cluster. */
  readonly namespace?: string;
  readonly uid: string;
  readonly resourceVersion: string;
  readonly deletionTimestamp?: string;
  readonly annotations?: Texts;
  readonly finalizers?: readonly string[];
  readonly ownerReferences?: readonly { readonly uid: string }[];
}

export interface KubernetesObject {
  readonly metadata: Metadata;
}

interface Reference {
  readonly namespace?: string;
  readonly name?: string;
  readonly uid?: string;
}

interface Namespaced {
  readonly metadata: Metadata & { readonly namespace: string };
}

export interface DataSource {
  readonly apiGroup?: string | null;
  readonly kind: string;
  readonly name: string;
  readonly namespace?: string;
}

/** A PersistentVolumeClaim. */
export interface Claim extends Namespaced {
  readonly spec: {
    readonly accessModes: readonly string[];
    readonly resources: { readonly requests: { readonly storage: string } };
    readonly storageClassName?: string;
    readonly volumeName?: string;
    readonly volumeMode?: string;
    readonly volumeAttributesClassName?: string;
    readonly selector?: object;
    readonly dataSource?: DataSource;
    readonly dataSourceRef?: DataSource;
  };
  readonly status?: {
    readonly phase?: string;
    readonly capacity?: { readonly storage: string };
    readonly currentVolumeAttributesClassName?: string;
  };
}

export interface PersistentVolume extends KubernetesObject {
  readonly spec: {
    readonly accessModes: readonly string[];
    readonly capacity: { readonly storage: string };
    readonly persistentVolumeReclaimPolicy: string;
    readonly mountOptions?: readonly string[];
    readonly claimRef?: Reference;
    readonly csi?: {
      readonly driver: string;
      readonly volumeHandle: string;
      readonly readOnly?: boolean;
      readonly volumeAttributes?: Texts;
      readonly nodeStageSecretRef?: Reference;
    };
  };
  readonly status?: { readonly phase?: string };
}

export interface StorageClass extends KubernetesObject {
  readonly provisioner: string;
  readonly parameters?: Texts;
  readonly reclaimPolicy?: string;
  readonly allowedTopologies?: readonly {
    readonly matchLabelExpressions?: readonly { readonly key: string; readonly values: readonly string[] }[];
  }[];
  readonly mountOptions?: readonly string[];
}

export interface Pod extends Namespaced {
  readonly spec: {
    readonly nodeName?: string;
    readonly volumes?: readonly {
      readonly name: string;
      readonly persistentVolumeClaim?: { readonly claimName: string };
      readonly ephemeral?: object;
    }[];
  };
  readonly status?: { readonly phase?: string };
}

export interface VolumeSnapshot extends Namespaced {
  readonly status?: { readonly boundVolumeSnapshotContentName?: string; readonly readyToUse?: boolean };
}

export interface VolumeSnapshotContent extends KubernetesObject {
  readonly spec: { readonly driver: string; readonly volumeSnapshotRef: Reference };
  readonly status?: { readonly snapshotHandle?: string };
}

export const SNAPSHOT_GROUP = "snapshot.storage.k8s.io";

const GROUPS = {
  events: "/api/v1",
  namespaces: "/api/v1",
  persistentvolumeclaims: "/api/v1",
  persistentvolumes: "/api/v1",
  pods: "/api/v1",
  leases: "/apis/coordination.k8s.io/v1",
  storageclasses: "/apis/storage.k8s.io/v1",
  tokenreviews: "/apis/authentication.k8s.io/v1",
  volumesnapshotcontents: `/apis/${SNAPSHOT_GROUP}/v1`,
  volumesnapshots: `/apis/${SNAPSHOT_GROUP}/v1`,
} as const;

/** An object's path, or without a name that of a collection. Names can be users' input. */
export function pathOf(resource: keyof typeof GROUPS, { namespace, name }: Reference = {}): string {
  const scope = namespace === undefined ? "" : `/namespaces/${segment(namespace)}`;
  return `${GROUPS[resource]}${scope}/${resource}${name === undefined ? "" : `/${segment(name)}`}`;
}

/** A URL's parser resolves "." and "..", also when they are encoded. No object has such a name, nor one with "%". */
function segment(name: string): string {
  return /^\.{0,2}$/.test(name) ? "%25" : encodeURIComponent(name);
}
