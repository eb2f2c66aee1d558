/** Verifies every record and chunk of a running cluster from a backup snapshot, during which the owners delete nothing. */

import { existsSync, mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { trailerFits } from "#node/chunks/trailer.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import type { ShardName } from "#node/health/findings.ts";
import type { VerifyReport } from "#node/maintenance/verify.ts";
import { retiredShard } from "#node/metadata/sqlite/engine.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import { problemsOfCopy } from "./check-copies.ts";
import { holdCluster, openClusterChunks } from "./cluster-snapshot.ts";
import { DirectoryStore } from "./directory-store.ts";
import type { StoredChunks } from "./stored-chunks.ts";
import { verifyReplicas } from "./verify-replicas.ts";

/** This many chunks, of up to 4 MiB each, keep a store and a network busy. */
const CHUNKS_AT_ONCE = 8;

type OnCorruption = (line: string) => void;

/**
 * `dataDir` is any node's. It has the stores' access settings, and holds a temporary copy of all metadata.
 * @throws Error, one line; GrpcError, TransportError, NodeError, and the reason of `stop`
 */
export async function verifyCluster(
  file: ClusterFile,
  dataDir: string,
  stop: AbortSignal,
  onCorruption: OnCorruption,
): Promise<VerifyReport> {
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.member)) throw new Error(`${dataDir}: not the data directory of a cluster node`);
  const work = new DirectoryStore(directory.verifyWork);
  await work.lock("check");
  const copy = new DataDirectory(join(directory.verifyWork, "copy"));
  try {
    // Leftovers of a killed run.
    rmSync(copy.path, { recursive: true, force: true });
    mkdirSync(copy.path, { mode: 0o700 });
    await using held = await holdCluster(file, copy.path, stop, "check");
    using chunks = await openClusterChunks(file, directory);
    const ended = AbortSignal.any([stop, held.lost]);
    const report: VerifyReport = { namespaces: held.files.length, chunks: 0, damages: 0, unreferenced: 0 };
    const corruptAtOwner: ShardName[] = [];
    for (const tenant of copy.tenantNames()) {
      const corruption: OnCorruption = (line) => {
        // Once the hold has ended, a missing chunk may have been deleted legitimately.
        ended.throwIfAborted();
        report.damages++;
        onCorruption(`tenant ${tenant}: ${line}`);
      };
      const shards = held.files.map((shard) => shard.file).filter((path) => path.startsWith(`${tenant}/`));
      using referred = new ChunkIdSet();
      const corrupt = await readRecords(copy, shards, referred, corruption);
      for (const namespace of corrupt) corruptAtOwner.push({ tenant, namespace });
      await verifyChunks(chunks, tenant, referred, report, ended, corruption);
    }
    const ofReplica: OnCorruption = (line) => {
      report.damages++;
      onCorruption(line);
    };
    await verifyReplicas({ file, work: join(copy.path, "replica"), corruptAtOwner, stop: ended, onCorruption: ofReplica });
    return report;
  } finally {
    rmSync(copy.path, { recursive: true, force: true });
    work.close();
  }
}

/** Adds the chunks of the records to `referred`. @returns the corrupt namespaces */
async function readRecords(
  copy: DataDirectory,
  shards: readonly string[],
  referred: ChunkIdSet,
  onCorruption: OnCorruption,
): Promise<Set<string>> {
  const corrupt = new Set<string>();
  for (const path of shards) {
    const [, , name = ""] = path.split("/");
    for await (const line of problemsOfCopy(join(copy.tenants, path), (id) => referred.add(id))) {
      corrupt.add(retiredShard(name)?.namespace ?? name);
      onCorruption(`namespace ${name}: ${line}`);
    }
  }
  return corrupt;
}

async function verifyChunks(
  chunks: StoredChunks,
  tenant: string,
  referred: ChunkIdSet,
  report: VerifyReport,
  ended: AbortSignal,
  onCorruption: OnCorruption,
): Promise<void> {
  for await (const ids of chunks.list(tenant)) {
    ended.throwIfAborted();
    report.chunks += ids.length;
    report.unreferenced += ids.filter((id) => !referred.has(Uint8Array.fromHex(id))).length;
  }
  const read = chunks.of(tenant);
  await forEachConcurrently(referred, CHUNKS_AT_ONCE, async (chunk) => {
    ended.throwIfAborted();
    const id = chunk.toHex();
    const stored = await read(id);
    if (stored === null) onCorruption(`chunk ${id} is missing, but a record refers to it`);
    else if (!trailerFits(stored)) onCorruption(`chunk ${id} fails its checksum`);
  });
}
