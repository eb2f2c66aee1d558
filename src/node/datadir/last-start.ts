/** DIR/last-start.json tells commands where a stopped node has served, and whether the directory was copied since. */
import { z } from "zod";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import type { DataDirectory } from "./data-directory.ts";
import { homeOf } from "./directory-timeline.ts";
import { readStateFile } from "./state-file.ts";

const lastStartSchema = z.object({
  /** The instance id that clients saw, in hexadecimal. */
  instance: z.string(),
  /** The HOST:PORT on which the node listened. */
  address: z.string(),
  home: z.string(),
});
type LastStart = Omit<z.infer<typeof lastStartSchema>, "home">;

/** A node also starts on a full disk, so a failure only leaves commands without the record. */
export function recordStart(directory: DataDirectory, start: LastStart, logger: Logger): void {
  try {
    replaceFileSync(directory.lastStart, `${JSON.stringify({ ...start, home: homeOf(directory) })}\n`, { isTransient: true });
  } catch (error) {
    logger.debug({ err: error }, `${directory.lastStart} could not be written`);
  }
}

/** Returns null if no release from 0.9.0 on has served the directory, or if a power failure has left the file incomplete. */
export function readLastStart(directory: DataDirectory): (LastStart & { readonly isCopy: boolean }) | null {
  try {
    const start = readStateFile(directory.lastStart, lastStartSchema);
    return start && { instance: start.instance, address: start.address, isCopy: start.home !== homeOf(directory) };
  } catch (error) {
    discard(error);
    return null;
  }
}
