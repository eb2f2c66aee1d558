/**
 * The HTTP API on the control socket of a mount or staging daemon. The server knows only the interfaces declared here.
 *
 *     GET  /stats     CacheStats
 *     GET  /metrics   the same for Prometheus
 *     GET  /status    PoolStatus
 *     POST /wipe      {}                        -> WipeReport
 *     POST /stage     {path, timeoutSeconds?, verify?}   -> lines of JSON: StageEvent, the last one "done" or "failed"
 *     POST /warmup    like /stage, but the dataset hides no change. It is a route, because 0.10.0 would ignore a field
 *     POST /release   {path} or {all: true}     -> ReleaseReport
 *     POST /yield     {bytes}                   -> Yielded: frees unpinned disk space for another pool
 *     GET  /activity, /profile, /file, /quota   of a mount: mount-view.ts
 *     GET  /report    MountReport
 *     POST /handover  {socket}                  -> HandedKeys (client/assembly/keys/pool-keys.ts), when the lock has been sent
 *     GET  /settings  MountSettings
 *     POST /succession                          -> see client/daemon/upgrade/handover-messages.ts
 *
 * A failure is {error: {code, message}} with a status of 400 (bad request), 404, 409 (wrong state) or 500.
 *
 * The two ends may be of different releases. Clients ignore unknown fields, values and events, so a new field must be optional in their
 * schemas.
 */
import { z } from "zod";
import type { Yielded } from "#client/cache/disk/space-sharing.ts";
import type { RunOptions, StagedDataset, UnstagedLink } from "#client/staging/reports.ts";
import type { StageOptions } from "#client/staging/run-limits.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import type { MountReport } from "./mount-report.ts";
import type { MountView } from "./mount-view.ts";
import { openEnum } from "./open-enum.ts";
import { type CacheStats, type StatsIdentity, stagedDatasetSchema } from "./stats.ts";

/** The socket's name in a pool's directory. */
export const CONTROL_SOCKET = "control.sock";

/** The message of the 404 for a route that the process does not have. Released binaries send it, so it cannot change. */
export const UNKNOWN_ROUTE = "no such request";

/** A path in the tree of a mount: absolute, normalized. */
const treePath = z
  .string()
  .min(1)
  .max(4_096)
  .refine((path) => path.startsWith("/") && !path.includes("\0"), "expected an absolute path");

export const stageRequestSchema = z.object({
  path: treePath,
  timeoutSeconds: z.number().positive().optional(),
  verify: z.boolean().optional(),
});
export const releaseRequestSchema = z.union([z.object({ path: treePath }), z.object({ all: z.literal(true) })]);
export const yieldRequestSchema = z.object({ bytes: z.int().nonnegative() });
export const yieldedSchema = z.object({ freedBytes: z.number(), spareBytes: z.number() });
export const handOverRequestSchema = z.object({ socket: z.string().regex(/^adopt-\d{1,10}\.sock$/) });

const unstagedLinkSchema = z.object({
  path: z.string(),
  target: z.string(),
  reason: openEnum<UnstagedLink["reason"]>(),
});

export const stageProgressSchema = z.object({
  unstagedLinks: z.object({ count: z.number(), first: z.array(unstagedLinkSchema) }).optional(),
  files: z.number(),
  bytes: z.number(),
  filesDone: z.number(),
  bytesDone: z.number(),
  walked: z.boolean(),
  waiting: z.boolean().optional(),
});
/** A StageProgress, as another process reports it. */
export type ReportedProgress = z.infer<typeof stageProgressSchema>;

export const stageEventSchema = z.discriminatedUnion("type", [
  z.object({ type: z.literal("progress"), progress: stageProgressSchema }),
  /** `verified` confirms the request's `verify`. */
  z.object({ type: z.literal("done"), dataset: stagedDatasetSchema, verified: z.literal(true).optional() }),
  z.object({
    type: z.literal("failed"),
    /** `reason`: the code of a StagingError. */
    error: z.object({ code: z.string(), reason: z.string().optional(), message: z.string(), exitStatus: z.number() }),
  }),
]);
export type StageEvent = z.infer<typeof stageEventSchema>;

export const poolStatusSchema = z.object({
  pool: z.string().nullable(),
  kind: openEnum<"mount" | "stage">(),
  tenant: z.string(),
  mountpoint: z.string().nullable(),
  /** The name of the snapshot that the process stages from. Absent: the live tree. */
  snapshot: z.string().optional(),
  /** The namespace option of a staging daemon. */
  namespaces: z.array(z.string()).readonly().or(z.literal("all")).optional(),
  datasets: z.array(stagedDatasetSchema),
});
export type PoolStatus = z.infer<typeof poolStatusSchema>;

export const wipeReportSchema = z.object({ l1Bytes: z.number(), l2Bytes: z.number(), datasets: z.number() });
export type WipeReport = z.infer<typeof wipeReportSchema>;

export const releaseReportSchema = z.object({
  released: z.array(z.string()),
  bytes: z.number(),
  /** The staging daemon has nothing left, and deletes its pool and exits. */
  ends: z.boolean(),
});
export type ReleaseReport = z.infer<typeof releaseReportSchema>;

/** An invalid request, a missing object, a wrong state or an object that cannot be read now. The message is ready for the user. */
export class ControlError extends Error {
  override readonly name = "ControlError";
  readonly code: "not_found" | "conflict" | "bad_request" | "unavailable";

  constructor(code: ControlError["code"], message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.code = code;
  }
}

/** The process is older than the release before this one, or lacks the request. It still runs, and may have unflushed data. */
export class ProcessTooOld extends ControlError {
  constructor(version?: string) {
    const release = version === undefined ? "an older release" : `kiseki ${version}`;
    super("not_found", `its process runs ${release}, which is too old; install ${OLDEST_RELEASE}, and run kiseki mount --replace`);
  }
}

export type StageControlOptions = StageOptions & Pick<RunOptions, "signal" | "onProgress">;

/** The staging operations of the control socket. */
export interface StagingControl {
  /**
   * Stages a file or a directory tree, resuming an earlier attempt. Rejects soon after `signal` is aborted, and keeps the fetched data for
   * the next attempt.
   */
  stage(path: string, options: StageControlOptions): Promise<void>;
  datasets(): readonly StagedDataset[];
  /** Unpins and zeroizes. Resolves to the bytes that were freed. @throws StagingRefusal */
  release(path: string): Promise<number>;
}

/** The caches of this process. */
export interface ControlledCaches {
  readonly pool: CacheStats["pool"];
  /** It runs on the request loop, and must take microseconds. */
  stats(identity: StatsIdentity): CacheStats;
  /** Empties and zeroizes both tiers, including staged data. */
  wipe(): Promise<WipeReport>;
  /** Evicts up to `bytes` of unpinned data from the disk. Takes a few seconds at most. */
  yieldSpace(bytes: number): Promise<Yielded>;
  /** @throws ControlError conflict: this process stages nothing (no pool, or the policy forbids it) */
  staging(): StagingControl;
}

export const mountSettingsSchema = z.object({
  /** The options that were given, as text: common/config/mount-options.ts. */
  given: z.array(z.object({ name: z.string(), text: z.string(), source: z.string() })),
  kernelFlags: z.array(z.string()),
  /** See MountConfig.heldBy. */
  heldBy: z.object({ pid: z.int(), startTicks: z.string(), mounts: z.int().positive().optional() }).optional(),
});
export type MountSettings = z.infer<typeof mountSettingsSchema>;

/** A mount or a staging daemon. */
export interface ControlTarget extends Pick<ControlledCaches, "wipe" | "yieldSpace" | "staging"> {
  readonly kind: "mount" | "stage";
  /** Restores the files that a cleaner has deleted, before a command relies on them. Never rejects. */
  readonly restoreFiles?: () => Promise<void>;
  /** The snapshot option. */
  readonly snapshot?: string | null;
  readonly namespaces?: PoolStatus["namespaces"];
  /** Returns the statistics. Takes microseconds. */
  stats(): CacheStats;
  /** The mount's reports. Absent: this is a staging daemon, on which nothing is mounted. */
  readonly mount?: MountView;
  /** Sends the pool's lock to this socket in the pool's directory, and exits. Absent for a mount. */
  readonly handOver?: (socketName: string) => Promise<void>;
  /** The response to a handover. */
  readonly handedKeys?: () => object;
  /** Called when a staging daemon's last dataset was released, to delete the pool and exit. */
  readonly end?: () => void;
  /** The mount's options. Absent for a staging daemon. */
  readonly settings?: MountSettings;
  /** Returns the mount's report on itself. Absent for a staging daemon. */
  readonly report?: () => Promise<MountReport>;
  /** Handles one step of a live upgrade. @throws ControlError */
  readonly succeed?: (request: unknown) => Promise<object>;
}
