/** What kiseki warmup does; loaded only for it. */
import { CommandError, ExitStatus } from "../../process/failure.ts";
import { printable } from "../../process/printable.ts";
import { untilStopped } from "../../process/stop-signal.ts";
import { counted, humanBytes } from "../shared/quantities.ts";
import { askMount, chosenMount } from "../shared/running-mounts.ts";
import { treePlace } from "../shared/tree-path.ts";
import { stageInto } from "../stage/stage-into.ts";

/** @throws CommandError: what was fetched stays */
export async function warmUpPaths(texts: readonly string[], isJson: boolean): Promise<void> {
  // All are looked for first: a typing error is told before an hour of fetching.
  const places = texts.map(treePlace);
  const stop = untilStopped();
  for (const { mountpoint, path } of places) {
    const { files, bytes } = await askMount(chosenMount(mountpoint), async (client) => {
      const { pool } = await client.status();
      if (pool === null)
        throw new CommandError(ExitStatus.failure, `${mountpoint}: this mount keeps nothing on disk; mount it without --cache-mode bypass`);
      return await stageInto({ place: { id: pool }, client }, path, { timeoutMs: null, stop });
    });
    const where = printable(path === "/" ? mountpoint : `${mountpoint}${path}`);
    if (isJson) process.stdout.write(`${JSON.stringify({ mountpoint, path, files, bytes })}\n`);
    else process.stdout.write(`kiseki: ${where} is in the cache: ${counted(files, "file")}, ${humanBytes(bytes)}\n`);
  }
}
