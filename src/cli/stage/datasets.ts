/** The datasets that arguments, --dataset, --from-file and --release name. */
import { closeSync, openSync, readSync } from "node:fs";
import { formatLocation, type Location, parseLocation } from "#client/sync/location.ts";
import { textOf } from "#client/sync/tree.ts";
import { decodeUtf16 } from "#common/process/byte-order-mark.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import { normalize, pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import { MIB } from "#common/protocol/limits.ts";
import { datasetPath, locate } from "../shared/mounts/mounted-path.ts";
import { namesLocation } from "../shared/places/syntax.ts";

/** A list of this size has some 10,000 paths. Each dataset keeps a database open, so a longer list is a mistake. */
const LIST_MAX_BYTES = MIB;
/** Linux's limit on a path (PATH_MAX). */
const PATH_MAX_BYTES = 4_096;

export interface NamedDataset {
  /** The path is absolute, from the root of the mount, without a slash at the end. */
  readonly path: string;
  /** The mount that the argument is in; null: the argument was a path from the root already. */
  readonly mount: MountEntry | null;
  /** The argument was this location. `path` then starts at the root of its namespace, until locations.ts has found its pool. */
  readonly location?: Location;
  /** The id of the pool that caches the location. */
  readonly pool?: string;
}

/**
 * @param source the option or line that gave it, for messages
 * @param mayBeMounted false: the text may be a job's, so nothing on this machine is looked up for it
 * @throws CommandError
 */
export function namedDataset(source: string, text: string, mayBeMounted = true): NamedDataset {
  if (pathBytes(text).length > PATH_MAX_BYTES) throw usageError(`${source} names a path of more than ${PATH_MAX_BYTES} bytes`);
  if (namesLocation(text)) {
    const location = parseLocation(text);
    return { path: `/${textOf(location.path.join("/"))}`, mount: null, location };
  }
  const located = text === "" || !mayBeMounted ? null : locate(text);
  if (located !== null) return { path: datasetPath(located), mount: located.mount };
  if (!text.startsWith("/"))
    throw usageError(`${source} ${text}: expected an absolute path from the mount's root: /data for MOUNTPOINT/data`);
  return { path: normalize(text), mount: null };
}

/** Reads a list from a file, or from a pipe, whose size is not known in advance. @throws CommandError */
function readList(file: string): Buffer {
  const bytes = Buffer.alloc(LIST_MAX_BYTES + 1);
  let length = 0;
  try {
    const fd = file === "-" ? 0 : openSync(file, "r");
    for (let got = -1; got !== 0 && length < bytes.length; length += got) got = readSync(fd, bytes, length, bytes.length - length, null);
    if (fd !== 0) closeSync(fd);
  } catch (error) {
    throw new CommandError(ExitStatus.failure, `--from-file ${file}: ${(error as Error).message}`, { cause: error });
  }
  if (length > LIST_MAX_BYTES) throw usageError(`--from-file ${file}: more than 1 MiB; list directories instead of their files`);
  return bytes.subarray(0, length);
}

/** One path a line, or separated by NUL as by find -print0. "-" is standard input. @throws CommandError */
export function listedDatasets(file: string): NamedDataset[] {
  const bytes = readList(file);
  const text = decodeUtf16(bytes) ?? pathText(bytes);
  const isByLine = !text.includes("\0");
  const entries = isByLine ? text.split(/\r\n?|\n/).map((line) => line.replace(/^\uFEFF+/, "")) : text.split("\0");
  const isSkipped = (entry: string): boolean => entry.trim() === "" || (isByLine && entry.startsWith("#"));
  const datasets = entries.flatMap((entry, i) => (isSkipped(entry) ? [] : [namedDataset(`${file}: line ${i + 1}:`, entry)]));
  if (datasets.length === 0) throw usageError(`--from-file ${file}: lists no path; write one on each line`);
  return datasets;
}

/** The datasets in their order, without duplicates. */
export function distinct(datasets: readonly NamedDataset[]): NamedDataset[] {
  const keyOf = ({ path, mount, location }: NamedDataset): string =>
    location === undefined ? `${mount?.device}\0${path}` : formatLocation(location);
  return [...new Map(datasets.map((dataset) => [keyOf(dataset), dataset])).values()];
}
