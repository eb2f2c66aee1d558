/** The part of `kiseki scrub` that deletes kept pools. */
import { KeptDirectory, type KeptEntry } from "#client/cache/kept/kept-directory.ts";
import { writableBytesAt } from "#client/cache/pool/space.ts";
import { pushAll } from "#common/arrays.ts";
import { printable } from "#common/process/printable.ts";
import { keptOriginText, keptPoolJson } from "../shared/output/kept-pools.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import type { ScrubCommandOptions } from "./options.ts";

export interface KeptLimits {
  readonly ttlMs: number;
  /** The size of --make-space, or 0. */
  readonly wantedBytes: number;
}

export async function scrubKept(directory: KeptDirectory, { ttlMs, wantedBytes }: KeptLimits, options: ScrubCommandOptions): Promise<void> {
  const dryRun = options.dryRun === true;
  const pools = dryRun ? (await directory.list()).filter((entry) => KeptDirectory.isDue(entry, ttlMs)) : await directory.expire(ttlMs);
  const missingBytes = wantedBytes === 0 ? 0 : wantedBytes - (await writableBytesAt(directory.path));
  if (missingBytes > 0) pushAll(pools, await directory.evict(missingBytes));
  const line = (entry: KeptEntry): string =>
    `${printable(entry.path)}: ${dryRun ? "would delete" : "deleted"} ${humanBytes(entry.bytes)} of ${keptOriginText(entry)}\n`;
  if (options.json === true)
    process.stdout.write(`${JSON.stringify({ cacheShared: directory.path, dryRun, pools: pools.map(keptPoolJson) })}\n`);
  else if (pools.length > 0) process.stdout.write(pools.map(line).join(""));
  else if (options.watch === undefined) process.stdout.write(`${printable(directory.path)}: nothing to scrub\n`);
}
