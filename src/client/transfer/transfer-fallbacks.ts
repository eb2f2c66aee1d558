/** Describes what a mount's transfers do without, because it has failed. */
import type { Fallback } from "#common/metrics/fallbacks.ts";
import type { FabricChoice } from "./fabric-candidates.ts";
import type { TransferCounts } from "./transfer-counts.ts";

/** A cluster can have hundreds of chunk servers. */
const SERVERS_NAMED_MAX = 3;

export interface TransferState {
  readonly workers: number;
  readonly liveWorkers: number;
  readonly skippedServers: readonly string[];
  /** null: the mount uses only TLS. */
  readonly choice: Pick<FabricChoice, "probed" | "failed"> | null;
  /** The counters of all threads. */
  readonly counts: readonly TransferCounts[];
}

export function transferFallbacks({ workers, liveWorkers, skippedServers, choice, counts }: TransferState): Fallback[] {
  const fallbacks: Fallback[] = [];
  if (liveWorkers < workers) {
    const message = `${workers - liveWorkers} of ${workers} chunk workers have failed: see the log, and run kiseki mount --replace`;
    fallbacks.push({ part: "workers", message });
  }
  if (skippedServers.length > 0) {
    const more = skippedServers.length - SERVERS_NAMED_MAX;
    const names = `${skippedServers.slice(0, SERVERS_NAMED_MAX).join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
    fallbacks.push({ part: "chunk_servers", message: `chunk servers do not respond, so others transfer their share: ${names}` });
  }
  // A Worker opens its first path only for a large transfer. Until then, the probe at the mount's start is all that is known.
  const hasProbeFailed = choice?.probed === null && choice.failed.length > 0 && counts.every(({ provider }) => provider === null);
  if (hasProbeFailed || counts.some(({ hasFailedPath }) => hasFailedPath))
    fallbacks.push({ part: "fabric", message: "the fabric has failed, so content goes by TLS: see the log, and run kiseki transports" });
  return fallbacks;
}
