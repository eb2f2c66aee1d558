/**
 * The names of what the driver creates. They are the controller's only state.
 *
 * A volume starts as a draft, a namespace called NAME.csi-REQUEST-NONCE, and is renamed to NAME once it is complete. The node lets only one
 * namespace have a name, and remembers its original name. So a namespace called NAME with such an original name is the driver's, and
 * complete. No pod can change either name. REQUEST is a digest of the source and the parameters, and in 0.4.0 of the source alone.
 *
 * A view has the id NAMESPACE@SNAPSHOT#SUFFIX, and the hold csi:SUFFIX. SUFFIX is its name, or a digest of that if the id would be too long.
 * A second hold records its parameter `stage`.
 */
import { createHash } from "node:crypto";
import { ALL_NAMESPACES } from "#common/config/mount-config.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { SNAPSHOT_NAME_PATTERN } from "#common/protocol/model/snapshots.ts";
import { VOLUME_ORIGINAL_NAME } from "#common/protocol/model/volumes.ts";
import type { ClassParameters } from "./parameters.ts";

/** With a draft's suffix, this length fills the 64 characters of a namespace's name. "pvc-UID" has 40. */
const VOLUME_NAME_MAX_LENGTH = 44;
const SNAPSHOT_PREFIX = "csi.";
/** CSI's limit for any string. All names are ASCII. */
export const ID_MAX_BYTES = 128;
const SHORT_SUFFIX_DIGITS = 16;
/** Leaves space for the id of a view, for any volume. csi-snapshotter's names need 49. */
const SNAPSHOT_NAME_MAX_LENGTH = ID_MAX_BYTES - VOLUME_NAME_MAX_LENGTH - "@#".length - SHORT_SUFFIX_DIGITS;

/** Hexadecimal digits of the text's SHA-256. */
export function digest(text: string, digits: number): string {
  return createHash("sha256").update(text).digest("hex").slice(0, digits);
}

/** CSI allows any text as a name. */
export function volumeNameFor(requested: string): string {
  const isUsable = NAMESPACE_NAME_PATTERN.test(requested) && requested.length <= VOLUME_NAME_MAX_LENGTH;
  return isUsable && requested !== ALL_NAMESPACES && !VOLUME_ORIGINAL_NAME.test(requested) ? requested : `csi-${digest(requested, 32)}`;
}

/** `source` is a snapshot's id, or "" for an empty volume. The class's `datasets` and `datasetReaders` are no property of a volume. */
function requestDigest(source: string, { inodes, root, fsGroup, stage }: ClassParameters): string {
  return digest(JSON.stringify([source, inodes, root.uid, root.gid, root.mode, fsGroup, stage]), 8);
}

export function draftName(volume: string, source: string, parameters: ClassParameters, nonce: string): string {
  return `${volume}.csi-${requestDigest(source, parameters)}-${digest(nonce, 6)}`;
}

/** Whether a current name is that of a draft of `volume`. For an original name: whether the driver created the namespace as `volume`. */
export function isDraftOf(name: string, volume: string): boolean {
  return VOLUME_ORIGINAL_NAME.exec(name)?.groups?.volume === volume;
}

/** A volume of 0.4.0 matches any parameters. */
export function isDraftFrom(name: string, source: string, parameters: ClassParameters): boolean {
  const request = VOLUME_ORIGINAL_NAME.exec(name)?.groups?.request;
  return request === requestDigest(source, parameters) || request === digest(source, 8);
}

/** The name of a new snapshot, and the one that 0.4.0 may have given it. */
export function snapshotNamesFor(requested: string): [string, string] {
  const plain = SNAPSHOT_PREFIX + requested;
  const isUsable = SNAPSHOT_NAME_PATTERN.test(plain) && plain.length <= SNAPSHOT_NAME_MAX_LENGTH;
  return [isUsable ? plain : SNAPSHOT_PREFIX + digest(requested, 32), plain];
}

export function isDriversSnapshot(name: string): boolean {
  return name.startsWith(SNAPSHOT_PREFIX);
}

/** The suffixes that a view of this name may have, the preferred one first. */
export function viewSuffixesOf(volume: string): string[] {
  return [volume, digest(volume, SHORT_SUFFIX_DIGITS)];
}

export function holdTag(suffix: string): string {
  return `csi:${suffix}`;
}

export function stageTag(suffix: string, stage: string): string {
  return `${holdTag(suffix)}:stage-${digest(stage, 8)}`;
}

export function isHoldOf(tag: string, suffix: string): boolean {
  return tag === holdTag(suffix) || tag.startsWith(`${holdTag(suffix)}:stage-`);
}
