/** The Kubernetes objects of the cases. */
import type { WorkerName } from "./cluster/cluster.ts";
import { WORKLOAD_IMAGE } from "./cluster/images.ts";

export const DRIVER = "kiseki.csi";

export interface PodSettings {
  /** Default: node1. */
  readonly on?: WorkerName;
  /** Default: it sleeps. */
  readonly command?: readonly string[];
  readonly securityContext?: object;
  readonly subPath?: string;
  /** Default: default. */
  readonly namespace?: string;
}

/** A pod with one volume at /data: a claim's name, or a volume source. */
export function pod(
  name: string,
  volume: string | object,
  { on = "node1", command, securityContext, subPath, namespace }: PodSettings = {},
): object {
  const source = typeof volume === "string" ? { persistentVolumeClaim: { claimName: volume } } : volume;
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace },
    spec: {
      nodeSelector: { "kubernetes.io/hostname": on },
      restartPolicy: "Never",
      // Process 1 of the workload ignores SIGTERM.
      terminationGracePeriodSeconds: 1,
      securityContext,
      containers: [{ name: "main", image: WORKLOAD_IMAGE, command, volumeMounts: [{ name: "data", mountPath: "/data", subPath }] }],
      volumes: [{ name: "data", ...source }],
    },
  };
}

export function claimSpec(storage: string, more: object = {}): object {
  return { storageClassName: "kiseki", accessModes: ["ReadWriteMany"], resources: { requests: { storage } }, ...more };
}

export function claim(name: string, storage: string, more: object = {}, annotations: Record<string, string> = {}): object {
  return { apiVersion: "v1", kind: "PersistentVolumeClaim", metadata: { name, annotations }, spec: claimSpec(storage, more) };
}

/** A PersistentVolume for an existing namespace, and its claim of the same name. */
export function staticVolume(name: string, volumeHandle: string, volumeAttributes: Record<string, string> = {}): object[] {
  const spec = { capacity: { storage: "1Gi" }, accessModes: ["ReadWriteMany"], csi: { driver: DRIVER, volumeHandle, volumeAttributes } };
  const volume = { apiVersion: "v1", kind: "PersistentVolume", metadata: { name }, spec };
  return [volume, claim(name, "1Gi", { storageClassName: "", volumeName: name })];
}
