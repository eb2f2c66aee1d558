/** The calls of one round, their results, and how a failure shows them. */

/** A path below a directory of the initial tree. That is the caller's descriptor, or else the tree's root, by its full path. */
export interface Place {
  readonly descriptor?: string;
  /** Empty for the directory itself. */
  readonly path: string;
}

export const RENAMES = ["rename", "noreplace", "exchange"] as const;
/** `create` is open(2) with O_CREAT, and `excl` adds O_EXCL. `open` and `create` end with fstat(2). */
export const KINDS = [
  "create",
  "excl",
  "mknod",
  "link",
  "unlink",
  "mkdir",
  "rmdir",
  ...RENAMES,
  "chmod",
  "utimens",
  "stat",
  "open",
  "list",
] as const;
export type Kind = (typeof KINDS)[number];

export interface Request {
  readonly kind: Kind;
  readonly mount: number;
  readonly at: Place;
  readonly to?: Place;
  /** The number of a mode in callers.py, or an mtime in seconds. No two calls of a round have the same, so a mode also identifies its inode. */
  readonly value?: number;
  /** For a listing: it reads this many bytes at a time, and pauses in between. Default: it reads as readdir(3) does. */
  readonly bufferBytes?: number;
}

export interface Attributes {
  readonly isDirectory: boolean;
  readonly mode: number;
  readonly links: number;
  /** 0 stands for any reading of the clock. */
  readonly mtime: number;
}

export interface Call extends Request {
  readonly process: number;
  readonly beginMs: number;
  readonly endMs: number;
  /** For a listing with `bufferBytes`: the begin and end of its slowest read. */
  readonly slowestPart?: readonly [number, number];
  readonly error?: string;
  readonly attributes?: Attributes;
  /** A directory's name ends with a slash. */
  readonly names?: readonly string[];
  /** Its mount was disconnected or restarted, which suspends SHARE-2. */
  readonly isDisturbed?: boolean;
}

export interface History {
  /** The initial paths, parents first. A directory's ends with a slash. The root has mode 0, and the others count up from 1. */
  readonly tree: readonly string[];
  readonly calls: readonly Call[];
  readonly hasTrash?: boolean;
  /** Whether calls may fail as in DIFF-12, because a kernel keeps a moved directory at its old place. */
  readonly allowsOldPlaces?: boolean;
  /** The mount whose process is killed or upgraded during the calls. */
  readonly restarted?: number;
}

export const namesOf = (path: string): string[] => path.split("/").filter((name) => name !== "");

export const mayChange = ({ kind, error }: Call): boolean => error === undefined && !["stat", "open", "list"].includes(kind);

const showPlace = ({ descriptor, path }: Place): string => (descriptor === undefined ? path || "." : `<${descriptor || "."}>${path}`);
export const showMode = (mode: number): string => `0${mode.toString(8)}`;

function showResult({ error, attributes, names }: Call): string {
  if (error !== undefined) return error;
  if (names !== undefined) return `[${names.join(" ")}]`;
  if (attributes === undefined) return "ok";
  const { isDirectory, mode, links, mtime } = attributes;
  return `${isDirectory ? "directory" : "file"} mode=${showMode(mode)} links=${links} mtime=${mtime || "clock"}`;
}

/** For example `1.20..3.45 ms  b4  rename <p>x q/y -> ENOENT`: process 4 on the second mount, with a descriptor of p. */
export function show(call: Call): string {
  const { kind, at, to, value } = call;
  const values = value === undefined ? [] : [kind === "utimens" ? value : showMode(value)];
  const words = [kind, showPlace(at), ...(to === undefined ? [] : [showPlace(to)]), ...values];
  const times = `${call.beginMs.toFixed(2)}..${call.endMs.toFixed(2)} ms`.padStart(22);
  return `${times}  ${String.fromCharCode(97 + call.mount)}${call.process}  ${words.join(" ")} -> ${showResult(call)}`;
}
