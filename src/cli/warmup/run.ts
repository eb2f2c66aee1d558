/** Implements `kiseki warmup`: fetches each path into the pool of its own mount. It never hides other mounts' changes, as staging does. */

import { ProcessTooOld } from "#client/control/control.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { findMount } from "../shared/mounts/find-mount.ts";
import { datasetPath, type MountedPath, mountedPath } from "../shared/mounts/mounted-path.ts";
import { isForeign } from "../shared/mounts/running-mounts.ts";
import { requireUnmovedSubdir } from "../shared/mounts/unmoved-subdir.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { asLocalPaths } from "../stage/locations.ts";
import { poolOfMount } from "../stage/pools.ts";
import { stageInto } from "../stage/stage-into.ts";
import { warnOfUnstagedLinks } from "../stage/unstaged-links.ts";
import { TreeReader } from "./read-tree.ts";

interface Totals {
  readonly files: number;
  readonly bytes: number;
}

/** A mount stages from no snapshot but its own. */
const IN_SNAPSHOTS = /^(\/[^/]+)?\/\.kiseki\/snapshots(\/|$)/;

function readThrough(place: MountedPath): Totals {
  const reader = new TreeReader(place);
  reader.read(place.path);
  warnOfUnstagedLinks(place.treePath, reader.unstagedLinks);
  return reader;
}

async function warmUp(place: MountedPath): Promise<Totals> {
  // Another user must not pin the mount's disk space, or learn the size of files that this user may not read.
  if (isForeign(place) || IN_SNAPSHOTS.test(place.treePath)) return readThrough(place);
  const { mountpoint } = place.mount;
  requireUnmovedSubdir(place.mount);
  // A snapshot has no changes to hide, and is faster when staged.
  const warms = (findMount(mountpoint)?.snapshot ?? null) === null;
  try {
    return await stageInto(await poolOfMount(mountpoint), datasetPath(place), { timeoutMs: null, stop: untilStopped(), warms });
  } catch (error) {
    // A mount of 0.10.0 lacks the request.
    if (!(error instanceof ProcessTooOld)) throw error;
  } finally {
    // A signal must end a synchronous read at once, but listeners would only run after it.
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.removeAllListeners(signal);
  }
  return readThrough(place);
}

/** @throws CommandError; fetched data stays in the pool */
export async function warmUpPaths(texts: readonly string[], isJson: boolean): Promise<void> {
  // Resolve all paths first, so that a typo is reported before an hour of fetching.
  const places = (await asLocalPaths(texts)).map((text) => mountedPath(text));
  for (const place of places) {
    const { mount, treePath: path } = place;
    const { mountpoint } = mount;
    const { files, bytes } = await warmUp(place);
    const where = printable(path === "/" ? mountpoint : `${mountpoint}${path}`);
    if (isJson) process.stdout.write(`${JSON.stringify({ mountpoint, path, files, bytes })}\n`);
    else process.stdout.write(`kiseki: ${where} is in the cache: ${counted(files, "file")}, ${humanBytes(bytes)}\n`);
  }
}
