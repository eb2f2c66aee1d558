/** A staged dataset keeps its files despite other clients' changes. So the mount that a restore has named must stage its datasets again. */

import { ControlClient } from "#client/control/client.ts";
import { isAtOrBelow } from "#client/fs/names/user-view.ts";
import { messageOf } from "#common/message-of.ts";
import { findMount } from "../shared/mounts/find-mount.ts";
import { datasetPath } from "../shared/mounts/mounted-path.ts";
import { warn } from "../shared/output/say.ts";
import type { TreeTarget } from "./tree-target.ts";

/** A dataset that cannot be staged, as when the restore has deleted it, is released. A failure is a warning, because the restore is done. */
export async function restage({ located }: TreeTarget, stop: AbortSignal): Promise<void> {
  const control = located && findMount(located.mount.mountpoint)?.control;
  if (located === null || control == null) return;
  const client = new ControlClient(control);
  const restored = datasetPath(located);
  try {
    for (const { path } of (await client.stats()).datasets) {
      if (![path, restored].includes("/") && !isAtOrBelow(path, restored) && !isAtOrBelow(restored, path)) continue;
      for await (const event of client.stage({ path }, stop)) {
        if (event.type !== "failed") continue;
        await client.release({ path }, stop);
        warn(`dataset ${path} is no longer staged: ${event.error.message}`);
      }
    }
  } catch (error) {
    warn(
      `${located.mount.mountpoint}: its staged datasets may show the files from before the restore; stage them again: ${messageOf(error)}`,
    );
  }
}
