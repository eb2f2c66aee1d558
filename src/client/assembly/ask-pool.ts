/** Asks the process of another pool for disk space, through the control socket in that pool. */
import { join } from "node:path";
import { type AskPool, NOTHING_YIELDED } from "#client/cache/disk/space-sharing.ts";
import { ControlClient } from "#client/control/client.ts";
import { CONTROL_SOCKET } from "#client/control/control.ts";

/** A process that is dead, hangs or lacks the request yields nothing. */
export const askPool: AskPool = (poolPath, bytes) =>
  new ControlClient(join(poolPath, CONTROL_SOCKET)).yieldSpace(bytes).catch(() => NOTHING_YIELDED);
