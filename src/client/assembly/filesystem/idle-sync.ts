/**
 * Confirms that a quiet mount's changes are durable. Only a response to `sync` proves that, and without the proof an unmount has to wait
 * for a node.
 */

import type { Volume } from "#client/fs/volume.ts";
import { Ticker } from "#common/async/ticker.ts";

/** A namespace is synced after one to two of these without a commit. A busy one never is, so no workload waits for it. */
const QUIET_MS = 5_000;

/** Returns a function that stops it. */
export function syncWhenIdle(volumes: ReadonlyMap<string, Volume>): () => void {
  const seenSeq = new WeakMap<Volume, number>();
  const syncing = new WeakSet<Volume>();
  const check = (volume: Volume): void => {
    const { shard, isConnected } = volume.namespace;
    const isQuiet = seenSeq.get(volume) === shard.lastSeq && !shard.hasBuffered;
    seenSeq.set(volume, shard.lastSeq);
    if (!isQuiet || shard.isDurable || !isConnected || syncing.has(volume)) return;
    syncing.add(volume);
    // After a failure the next check tries again.
    const done = (): void => void syncing.delete(volume);
    shard.sync().then(done, done);
  };
  const ticker = new Ticker(QUIET_MS, () => {
    for (const volume of volumes.values()) check(volume);
  });
  return () => ticker.stop();
}
