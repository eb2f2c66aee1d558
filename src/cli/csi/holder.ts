/** Implements `kiseki csi holder`. */
import { resolve } from "node:path";
import { createLogger } from "#common/log.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { Holder } from "#csi/holder/holder.ts";

export async function runHolder(socket: string): Promise<void> {
  const stop = untilStopped();
  await new Holder(resolve(socket), createLogger("info")).run(stop);
}
