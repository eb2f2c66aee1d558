/** Implements `kiseki run --stage`. The mount does the fetching, as for `kiseki stage`. */

import { usageError } from "#common/process/failure.ts";
import { datasetPath, locate } from "../shared/mounts/mounted-path.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { say } from "../shared/output/say.ts";
import { namesLocation } from "../shared/places/syntax.ts";
import { poolOfMount } from "../stage/pools.ts";
import { stageInto } from "../stage/stage-into.ts";

/** Stages each dataset that the mount's pool lacks, so that one job script serves with and without Slurm's Prolog. @throws CommandError */
export async function stageDatasets(mountpoint: string, texts: readonly string[], stop: AbortSignal): Promise<void> {
  const paths = new Set(texts.map((text) => pathOfDataset(mountpoint, text)));
  const pool = await poolOfMount(mountpoint);
  const complete = pool.status.datasets.filter(({ state, warmed }) => state === "complete" && warmed !== true).map(({ path }) => path);
  for (const path of paths.difference(new Set(complete))) {
    const { files, bytes } = await stageInto(pool, path, { timeoutMs: null, stop });
    say(`staged ${path}: ${counted(files, "file")}, ${humanBytes(bytes)}`);
  }
}

/** `text` leads into the mount, or else starts at its root. @throws CommandError */
function pathOfDataset(mountpoint: string, text: string): string {
  const located = [text, `${mountpoint}/${text}`].map((path) => locate(path)).find((each) => each?.mount.mountpoint === mountpoint);
  if (located != null && !namesLocation(text)) return datasetPath(located);
  throw usageError(`--stage ${text}: expected a path from the root of ${mountpoint}, such as /train`);
}
