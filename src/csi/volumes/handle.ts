/**
 * A volume's handle, NAMESPACE[@SNAPSHOT][#TEXT], and the entry to src/csi/volumes. This directory checks what users write into Kubernetes
 * objects, for the controller and the node plugin alike: attributes.ts and mount-options.ts have the rest.
 */
import { ALL_NAMESPACES } from "#common/config/mount-config.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { SNAPSHOT_NAME_PATTERN } from "#common/protocol/model/snapshots.ts";
import { InvalidVolume, quoted } from "./volume-error.ts";

/** The longest name of a Kubernetes object. */
const SUFFIX_PATTERN = /^[!-~]{1,253}$/;

export interface VolumeHandle {
  readonly namespace: string;
  /** The snapshot's name, or null for the live tree. */
  readonly snapshot: string | null;
  /** The suffix, if any, only makes the handle unique: the kubelet takes two volumes with one handle for the same. */
  readonly suffix: string | null;
}

/** The parts of a handle, or null if the text is no handle. */
export function parseHandle(text: string): VolumeHandle | null {
  const [, namespace = "", snapshot = null, suffix = null] = /^([^@#]*)(?:@([^#]*))?(?:#(.*))?$/.exec(text) ?? [];
  if (!NAMESPACE_NAME_PATTERN.test(namespace) || namespace === ALL_NAMESPACES) return null;
  if (snapshot !== null && !SNAPSHOT_NAME_PATTERN.test(snapshot)) return null;
  return suffix === null || SUFFIX_PATTERN.test(suffix) ? { namespace, snapshot, suffix } : null;
}

/** @throws InvalidVolume */
export function requireHandle(text: string): VolumeHandle {
  const handle = parseHandle(text);
  if (handle !== null) return handle;
  throw new InvalidVolume(`volume ${quoted(text)}: expected NAMESPACE or NAMESPACE@SNAPSHOT, optionally followed by #TEXT`);
}

export function formatHandle({ namespace, snapshot, suffix }: VolumeHandle): string {
  return `${namespace}${snapshot === null ? "" : `@${snapshot}`}${suffix === null ? "" : `#${suffix}`}`;
}
