/** Implements `kiseki warmup`: stages each path into the pool of its own mount. */

import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { datasetPath, type MountedPath, mountedPath } from "../shared/mounts/mounted-path.ts";
import { isForeign } from "../shared/mounts/running-mounts.ts";
import { requireUnmovedSubdir } from "../shared/mounts/unmoved-subdir.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { asLocalPaths } from "../stage/locations.ts";
import { poolOfMount } from "../stage/pools.ts";
import { stageInto } from "../stage/stage-into.ts";
import { TreeReader } from "./read-tree.ts";

interface Totals {
  readonly files: number;
  readonly bytes: number;
}

/** Staging would pin a snapshot for all users of the mount, and reveal the size of files that this one may not read. */
function readThrough({ path, stat }: MountedPath): Totals {
  const reader = new TreeReader(stat.dev);
  reader.read(path);
  return reader;
}

/** @throws CommandError; fetched data stays in the pool */
export async function warmUpPaths(texts: readonly string[], isJson: boolean): Promise<void> {
  // Resolve all paths first, so that a typo is reported before an hour of fetching.
  const places = (await asLocalPaths(texts)).map((text) => mountedPath(text));
  // Only staging handles signals: they must end a read at once.
  let stop: AbortSignal | undefined;
  const stage = async (place: MountedPath): Promise<Totals> => {
    requireUnmovedSubdir(place.mount);
    stop ??= untilStopped();
    return await stageInto(await poolOfMount(place.mount.mountpoint), datasetPath(place), { timeoutMs: null, stop });
  };
  for (const place of places) {
    const { mount, treePath: path } = place;
    const { mountpoint } = mount;
    const { files, bytes } = isForeign(place) ? readThrough(place) : await stage(place);
    const where = printable(path === "/" ? mountpoint : `${mountpoint}${path}`);
    if (isJson) process.stdout.write(`${JSON.stringify({ mountpoint, path, files, bytes })}\n`);
    else process.stdout.write(`kiseki: ${where} is in the cache: ${counted(files, "file")}, ${humanBytes(bytes)}\n`);
  }
}
