/**
 * A mount's reports other than cache statistics (stats.ts): FUSE requests, node requests and file layout.
 *
 *     GET /activity          MountActivity
 *     GET /profile?ms=2000   Profile, returned after that time
 *     GET /file?ino=N        FileInfo
 *     GET /quota             Quota
 */

import { z } from "zod";
import type { FallbackPart } from "#common/metrics/fallbacks.ts";
import { blockedCallsSchema } from "./blocked-calls.ts";
import { openEnum } from "./open-enum.ts";

const count = z.number().nonnegative();

const operationSchema = z.object({
  latency: z.object({ counts: z.array(count), count, sumSeconds: count }),
  /** Error counts, by errno or node error code. Many are normal, such as ENOENT. */
  errors: z.record(z.string(), count),
  bytes: count,
});

/** What the mount works without, because it has failed: see common/metrics/fallbacks.ts. */
export const fallbacksSchema = z.array(z.object({ part: openEnum<FallbackPart>(), message: z.string() }));

export const mountActivitySchema = z.object({
  version: z.string(),
  pid: z.int().positive(),
  mountpoint: z.string(),
  tenant: z.string(),
  namespaces: z.array(z.string()),
  /** The namespaces' original names. */
  firstNames: z.array(z.string()),
  /** The name of the snapshot that is mounted in place of a namespace, by that namespace's name. A mount of 0.10.0 omits it. */
  snapshots: z.record(z.string(), z.string()).optional(),
  startedAt: z.string(),
  /** FUSE requests, by their names in fuse_lowlevel_ops. Hits in the kernel's caches are not counted. */
  fuse: z.record(z.string(), operationSchema),
  /** Requests to the node, except chunk transfers (see transport in stats.ts). */
  node: z.object({
    address: z.string().nullable(),
    version: z.string().nullable(),
    /** The running nodes of a cluster, where `address` is the tenant's owner. None for a single node. */
    members: z.array(z.string()),
    session: z.string(),
    operations: z.record(z.string(), operationSchema),
    waiting: count,
    repeated: count,
  }),
  process: z.object({ cpuSeconds: count, residentBytes: count }),
  /** The data that applications have written and that is not yet on the node. */
  dirty: z.object({ bytes: count, files: count }),
  /** Acknowledged changes that could not be applied: see client/fs/journal/losses.ts. */
  losses: z.object({ recovered: count, discarded: count, isUnreported: z.boolean() }),
  /** Why the node does not accept acknowledged changes that the mount still holds; null: it does. */
  stall: z.string().nullable(),
  fallbacks: fallbacksSchema,
  /** The number of chunk workers that run. */
  workers: count,
  inodes: count,
  /** The number of cached inodes that are under a lease. */
  leases: count,
  openFiles: count,
});
export type MountActivity = z.infer<typeof mountActivitySchema>;

/** The mounted namespaces, with a snapshot as NAMESPACE@SNAPSHOT. */
export function mountedNames({ namespaces, snapshots = {} }: MountActivity): string[] {
  return namespaces.map((name) => (Object.hasOwn(snapshots, name) ? `${name}@${snapshots[name]}` : name));
}

const profileRowSchema = z.object({ requests: count, seconds: count, maxSeconds: count, errors: count, bytes: count });
export type ProfileRow = z.infer<typeof profileRowSchema>;

/** Rows are sorted by total time, descending. */
export const profileSchema = blockedCallsSchema.extend({
  seconds: count,
  operations: z.array(profileRowSchema.extend({ operation: z.string() })),
  /** The requests of each process. `command`: null if the process has exited or is not visible. */
  processes: z.array(profileRowSchema.extend({ pid: count, command: z.string().nullable() })),
  /** The requests for each file. `path` is below the mountpoint, or null where it is not in memory. */
  files: z.array(profileRowSchema.extend({ ino: count, path: z.string().nullable() })),
});
export type Profile = z.infer<typeof profileSchema>;

/** Limit of one profile: Bun 1.4.5 closes a response that is idle for 10 s. */
export const PROFILE_MAX_MS = 8_000;

export const fileInfoSchema = z.object({
  ino: count,
  namespace: z.string(),
  inode: count,
  /** The file id: 128 random bits, never reused. */
  fileId: z.string(),
  type: openEnum<"file" | "folder" | "symlink" | "other">(),
  /** The file's size as a decimal string, because it may be beyond 2^53. */
  size: z.string(),
  /** Names in a directory. */
  entries: count.nullable(),
  /** The file's bytes that are not holes. */
  allocatedBytes: count,
  /** Counts of 64 MiB region records, of contiguous runs within a chunk, and of distinct chunks. */
  regions: count,
  fragments: count,
  chunks: count,
  /** The plaintext size of the file's distinct chunks. */
  chunkBytes: count,
  /** Bytes stored in the file's records instead of chunks. */
  inlineBytes: count,
  /** Bytes deduplicated within the file. */
  repeatedBytes: count,
  /** Chunk bytes in L1 and in L2. */
  memoryBytes: count,
  diskBytes: count,
  /** The dataset that pins the file. */
  staged: z.string().nullable(),
  dirtyBytes: count,
  openCount: count,
  /** The mount holds a lease on the inode. */
  leased: z.boolean(),
});
export type FileInfo = z.infer<typeof fileInfoSchema>;

const limitSchema = z.object({ used: count, limit: count.nullable() });
/** The bytes that deleting all snapshots would free. null: the node is still counting. */
const snapshotsSchema = z.object({ bytes: count.nullable() }).optional();
/** The used space that only unreachable mounts keep, and that a writer gets when it needs it. It is absent if there is none. */
const unreachableSchema = z.object({ bytes: count, inodes: count }).optional();

export const quotaSchema = z.object({
  tenant: z.string(),
  bytes: limitSchema,
  inodes: limitSchema,
  namespaces: limitSchema,
  snapshots: snapshotsSchema,
  unreachable: unreachableSchema,
  /** The content of the deleted files in the mounted namespaces that the user may enter. null: it is still being counted. Only a mount can read it. */
  trash: z
    .object({ bytes: count.nullable(), perNamespace: z.array(z.object({ namespace: z.string(), bytes: count.nullable() })) })
    .optional(),
  /** The namespaces that have a quota; absent if none has. Bytes are counted only under a limit. */
  perNamespace: z
    .array(
      z.object({
        namespace: z.string(),
        bytes: limitSchema.nullable(),
        inodes: limitSchema,
        snapshots: snapshotsSchema,
        unreachable: unreachableSchema,
        /** Whether `snapshots` is no part of `bytes`, as for a Kubernetes volume. */
        excludesSnapshots: z.boolean().optional(),
      }),
    )
    .optional(),
});
export type Quota = z.infer<typeof quotaSchema>;

/** The source of the reports above. */
export interface MountView {
  /** Returns the mount's activity. Takes microseconds. */
  activity(): MountActivity;
  /** Traces all requests for `ms`. */
  profile(ms: number): Promise<Profile>;
  /** @throws ControlError not_found */
  file(ino: number): Promise<FileInfo>;
  /** `mayEnter` selects the namespaces of a user, by their original names. Without it, all are reported. */
  quota(mayEnter?: (ns: string) => Promise<boolean>): Promise<Quota>;
}
