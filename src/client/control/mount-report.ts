/**
 * A mount's report on itself. It is also the value of an extended attribute, so it reaches a command that can see neither the mount's
 * process nor its control socket. The kernel checks no permission for a `system.` attribute, so reading it never waits for a storage node.
 */

import { z } from "zod";
import { runtimeEntrySchema } from "#common/process/lifecycle/runtime-file.ts";
import { blockedCallsSchema } from "./blocked-calls.ts";
import { fallbacksSchema } from "./mount-view.ts";

/** The extended attribute with the report. Every file has it, and none lists it. */
export const REPORT_XATTR = "system.kiseki.report";

/** Whether sync(2) and syncfs(2) flush the mount. `obstacle` says why sync(2) does not. */
const syncReachSchema = z.object({ sync: z.boolean(), syncfs: z.boolean(), obstacle: z.string().nullable() });
export type SyncReach = z.infer<typeof syncReachSchema>;

export const mountReportSchema = blockedCallsSchema.extend({
  problems: z.array(z.string()),
  warnings: z.array(z.string()),
  /** Each is among the warnings too. */
  fallbacks: fallbacksSchema,
  /** Why the mount's root fails although a node responds, or null. */
  unserved: z.string().nullable(),
  /** The start of the outage, or null. */
  lostSince: z.string().nullable(),
  /** Describes the acknowledged changes that could not be applied, or null. */
  loss: z.string().nullable(),
  /** Whether the mount has unflushed data, once the node refuses its credentials. null: the node does not. */
  lockout: z.enum(["flushed", "unflushed"]).nullable(),
  /** The default is for 0.10.0, which lacks the field. */
  flushedBy: syncReachSchema.default({ sync: false, syncfs: false, obstacle: "its process is too old; run kiseki mount --replace" }),
  /** The mount's runtime entry, or null unless the mount's user or root asks. */
  entry: runtimeEntrySchema.nullable(),
});
export type MountReport = z.infer<typeof mountReportSchema>;
