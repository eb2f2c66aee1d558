/** The parameters of a StorageClass. */

import type { RootAttributes } from "#client/admin/create-namespace.ts";
import { parseQuantity } from "#common/config/syntax/units.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { parseAttributes } from "../../volumes/attributes.ts";
import { InvalidVolume, quoted } from "../../volumes/volume-error.ts";

const PARAMETERS = ["inodes", "owner", "mode", "fsGroup", "stage", "datasets", "datasetReaders"];
/** The sidecars' own parameters. */
export const SIDECAR_PREFIX = "csi.storage.k8s.io/";
export const ALL_READERS = "*";
/** 2^32 - 1 is no id: it means "unchanged" to chown(2). */
const ID_MAX = 2 ** 32 - 2;
const KUBERNETES_NAMESPACE = /^[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?$/;

export interface ClassParameters {
  readonly inodes: number | undefined;
  readonly root: RootAttributes;
  /** The values of the volume attributes of these names. */
  readonly fsGroup: string;
  readonly stage: string;
  /** The namespaces whose snapshots a claim may name, and the Kubernetes namespaces of such claims. */
  readonly datasets: readonly string[];
  readonly datasetReaders: readonly string[];
}

function invalid(name: string, expected: string, text: string): InvalidVolume {
  return new InvalidVolume(`StorageClass parameter ${name}: expected ${expected}, got ${quoted(text)}`);
}

function inodesOf(text: string): number {
  const inodes = parseQuantity(text);
  if (inodes === null || inodes === 0) throw invalid("inodes", "a positive number, such as 5M", text);
  return inodes;
}

function rootOf(owner: string, mode: string): RootAttributes {
  const [, uid, gid] = (/^(\d+):(\d+)$/.exec(owner.trim()) ?? []).map(Number);
  if (uid === undefined || gid === undefined || Math.max(uid, gid) > ID_MAX) throw invalid("owner", "numbers, as UID:GID", owner);
  if (!/^0?[0-7]{3,4}$/.test(mode.trim())) throw invalid("mode", "an octal mode, such as 2770", mode);
  return { uid, gid, mode: Number.parseInt(mode, 8) };
}

function namesOf(parameter: string, text: string, isName: (name: string) => boolean): string[] {
  const names = text.split(/[\s,]+/).filter((name) => name !== "");
  if (!names.every(isName)) throw invalid(parameter, "names, separated by commas", text);
  return names;
}

/** @throws InvalidVolume */
export function parseParameters(given: Readonly<Record<string, string>>): ClassParameters {
  const unknown = Object.keys(given).find((name) => !PARAMETERS.includes(name) && !name.startsWith(SIDECAR_PREFIX));
  if (unknown !== undefined) throw new InvalidVolume(`StorageClass parameter ${quoted(unknown)}: unknown; use ${PARAMETERS.join(", ")}`);
  // A class that names a group wants to keep it.
  const { inodes, owner, mode = "755", stage = "", fsGroup = owner === undefined ? "always" : "unowned" } = given;
  parseAttributes({ stage, fsGroup });
  const datasets = namesOf("datasets", given.datasets ?? "", (name) => NAMESPACE_NAME_PATTERN.test(name));
  const isReader = (name: string): boolean => name === ALL_READERS || KUBERNETES_NAMESPACE.test(name);
  const datasetReaders = namesOf("datasetReaders", given.datasetReaders ?? "", isReader);
  if (datasets.length > 0 && datasetReaders.length === 0)
    throw new InvalidVolume(
      'StorageClass parameter datasets: add datasetReaders, with the Kubernetes namespaces that may read them, or "*"',
    );
  const root = rootOf(owner ?? "0:0", mode);
  return { inodes: inodes === undefined ? undefined : inodesOf(inodes), root, fsGroup, stage, datasets, datasetReaders };
}
