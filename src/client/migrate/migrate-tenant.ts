/**
 * The client side of `kiseki migrate`: converts one tenant from data format 1, in place.
 *
 *   migration-session.ts   the requests to the node, across its restarts
 *   namespace-records.ts   reads records of either format (format1/ decodes the old one), and replaces them
 *   convert-inodes.ts      first pass: regions with their chunks (convert-chunk.ts), extended attributes, attributes
 *   convert-names.ts       second pass: directory entries
 *
 * For each namespace it deletes the orphans, then runs both passes. It keeps no state: every record carries its format, so a new run skips
 * the converted ones. Inode numbers, record keys and directory counters do not change.
 */
import { KeyRing } from "#client/crypto/key-ring.ts";
import { inodePrefix, KEY_KIND_ORPHAN } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { InodePass } from "./convert-inodes.ts";
import { convertNames } from "./convert-names.ts";
import { ConflictError, MigrationSession } from "./migration-session.ts";
import { type MigrationContext, NamespaceRecords } from "./namespace-records.ts";

/** A conflict has a one-time cause (see ConflictError), so more of them mean a faulty node. */
const ATTEMPTS_MAX = 5;

export interface MigrationProgress {
  namespaces: number;
  inodesTotal: number;
  /** The tenant's stored bytes when the run began. */
  bytesTotal: number;
  /** The inodes processed so far, including those that an earlier run converted. */
  inodes: number;
  names: number;
  bytesPassed: number;
  /** The chunks that this run has re-encrypted. */
  chunks: number;
  bytes: number;
}

export interface MigrationJob extends Pick<MigrationContext, "stop" | "onCorrupt"> {
  readonly node: NodeClient;
  readonly kek: Uint8Array;
  /** Receives the progress. `isPaused`: the migration waits for a backup of the node. */
  readonly onProgress: (progress: Readonly<MigrationProgress>, isPaused: boolean) => void;
}

/**
 * Converts a tenant. Returns null if it needs no migration.
 * @throws NodeError, TransportError, IntegrityError, and what `onCorrupt` throws
 */
export async function migrateTenant(job: MigrationJob): Promise<MigrationProgress | null> {
  const session = new MigrationSession(job.node, job.stop);
  if (!(await session.begin())) return null;
  using ring = KeyRing.open(job.kek, (await session.call("keyList", {})).response.keys);
  const { names } = (await session.call("namespaceList", {})).response;
  const unchanged = { bytes: undefined, inodes: undefined, namespaces: undefined };
  const { used } = (await session.call("tenantLimit", unchanged)).response;
  const totals = { namespaces: names.length, inodesTotal: used.inodes, bytesTotal: used.bytes };
  const progress: MigrationProgress = { ...totals, inodes: 0, names: 0, bytesPassed: 0, chunks: 0, bytes: 0 };
  for (const name of names) {
    const records = new NamespaceRecords({ session, ring, stop: job.stop, onCorrupt: job.onCorrupt }, name);
    const before = { inodes: progress.inodes, names: progress.names };
    for (let attempt = 1; ; attempt++) {
      try {
        await migrateNamespace(records, progress, job.onProgress);
        break;
      } catch (error) {
        if (!(error instanceof ConflictError)) throw error;
        if (attempt === ATTEMPTS_MAX) throw new Error(`namespace ${name} keeps changing during its migration; see the storage node's log`);
        Object.assign(progress, before);
      }
    }
  }
  await session.finish();
  return progress;
}

async function migrateNamespace(records: NamespaceRecords, progress: MigrationProgress, report: MigrationJob["onProgress"]): Promise<void> {
  progress.inodesTotal -= await deleteOrphans(records);
  await new InodePass(records, {
    onInode: () => {
      progress.inodes++;
      report(progress, false);
    },
    onChunk: (bytes) => {
      progress.chunks++;
      progress.bytes += bytes;
      progress.bytesPassed += bytes;
      report(progress, false);
    },
    onPassed: (bytes) => {
      progress.bytesPassed += bytes;
    },
    onPaused: () => report(progress, true),
  }).run();
  await convertNames(records, () => {
    progress.names++;
    report(progress, false);
  });
}

/** Deletes files that were unlinked but still open when the old node stopped. No format 1 mount can reconnect to read them. */
async function deleteOrphans(records: NamespaceRecords): Promise<number> {
  let deleted = 0;
  for await (const item of records.scan(KEY_KIND_ORPHAN)) {
    // Decrypting authenticates the link. A corrupt one could name a live inode.
    const isAuthentic = records.read(item, "the record of an unlinked file", () => true) !== null;
    const deletePrefixes = isAuthentic ? [inodePrefix(item.record.link)] : [];
    await records.context.session.commit(records.name, { deletes: [item.key], deletePrefixes });
    deleted += deletePrefixes.length;
  }
  return deleted;
}
