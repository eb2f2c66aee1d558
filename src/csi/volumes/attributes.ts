/** The volumeAttributes of a PersistentVolume or an inline volume. */
import { requireHandle, type VolumeHandle } from "./handle.ts";
import { allowedOptions } from "./mount-options.ts";
import { InvalidVolume, quoted } from "./volume-error.ts";

const VOLUME_ATTRIBUTES: readonly string[] = ["subdir", "stage", "options", "fsGroup"];
/** The kubelet and the sidecars add attributes of their own. */
const KUBERNETES_ATTRIBUTE = /(?:^|\.)(?:kubernetes|k8s)\.io\//;
const FS_GROUP_POLICIES = ["always", "unowned", "never"] as const;
/** Half of PATH_MAX, because a dataset's path is appended to the subdirectory's. */
const PATH_MAX_BYTES = 2_048;
/** Each dataset keeps a database open in the mount. */
const DATASETS_MAX = 256;

/** When the volume's root gets a pod's fsGroup. "unowned": only while its group is 0. */
export type FsGroupPolicy = (typeof FS_GROUP_POLICIES)[number];

export interface VolumeAttributes {
  /** The directory that pods see, from the namespace's root: absolute and normalized. */
  readonly subdir: string;
  /** The paths to stage before a pod starts, from the root that pods see: absolute and normalized. */
  readonly datasets: readonly string[];
  readonly options: readonly string[];
  readonly fsGroup: FsGroupPolicy;
}

export interface InlineAttributes extends VolumeAttributes {
  /** The tree to mount, or null for the only namespace or snapshot of the pod's grant. */
  readonly volume: VolumeHandle | null;
}

/** The mount resolves the path inside the namespace, and follows no symbolic link in `subdir`. */
function pathInVolume(attribute: string, text: string): string {
  const names = text.split("/").filter((name) => name !== "" && name !== ".");
  if (names.includes("..") || text.includes("\0") || Buffer.byteLength(text) > PATH_MAX_BYTES) {
    const expected = `a path in the volume without "..", of at most ${PATH_MAX_BYTES} bytes`;
    throw new InvalidVolume(`attribute ${attribute}: expected ${expected}, got ${quoted(text)}`);
  }
  return `/${names.join("/")}`;
}

/** A list of lines can have commas in its paths. */
function datasetsOf(text: string): string[] {
  const paths = text.split(text.includes("\n") ? "\n" : ",").map((path) => path.trim());
  const datasets = new Set(paths.filter((path) => path !== "").map((path) => pathInVolume("stage", path)));
  if (datasets.size > DATASETS_MAX) throw new InvalidVolume(`attribute stage: more than ${DATASETS_MAX} paths; name their directories`);
  return [...datasets];
}

type Context = Readonly<Record<string, string>>;

function parse(context: Context, known: readonly string[]): VolumeAttributes {
  const unknown = Object.keys(context).find((key) => !known.includes(key) && !KUBERNETES_ATTRIBUTE.test(key));
  if (unknown !== undefined) throw new InvalidVolume(`attribute ${quoted(unknown)}: unknown; use ${known.join(", ")}`);
  const { subdir = "", stage = "", options = "", fsGroup: policy = "unowned" } = context;
  const fsGroup = FS_GROUP_POLICIES.find((name) => name === policy.trim().toLowerCase());
  if (fsGroup === undefined) {
    const remedy = "the group itself belongs in the pod's securityContext";
    throw new InvalidVolume(`attribute fsGroup: expected ${FS_GROUP_POLICIES.join(", ")}, got ${quoted(policy)}; ${remedy}`);
  }
  return { subdir: pathInVolume("subdir", subdir), datasets: datasetsOf(stage), options: allowedOptions([options]), fsGroup };
}

/** @throws InvalidVolume */
export function parseAttributes(context: Context): VolumeAttributes {
  return parse(context, VOLUME_ATTRIBUTES);
}

/** @throws InvalidVolume */
export function parseInlineAttributes(context: Context): InlineAttributes {
  const attributes = parse(context, ["volume", ...VOLUME_ATTRIBUTES]);
  return { ...attributes, volume: context.volume === undefined ? null : requireHandle(context.volume.trim()) };
}
