/** The calls that have waited for over a second, as a part of a mount's report and of its profile. */
import { z } from "zod";
import { openEnum } from "./open-enum.ts";

/** The cause of a call's wait. "mount": the mount itself, as with a slow cache disk. */
export type Obstacle = "lock" | "recall" | "node" | "store" | "space" | "mount";

const blockedCallSchema = z.object({
  pid: z.number(),
  /** The calling process's command, or null if the process is not visible. */
  command: z.string().nullable(),
  operation: z.string(),
  ino: z.number(),
  /** The file's path below the mountpoint. null: it is not in memory, or the user may not list its directories. */
  path: z.string().nullable(),
  seconds: z.number(),
  waitsFor: openEnum<Obstacle>(),
  /** The client that has the lock, or does not acknowledge the recall. null: unknown, or hidden from this user or grant. */
  holder: z.object({ session: z.string(), host: z.string(), label: z.string() }).nullable(),
  /** The process that has taken the lock, if it did so through this mount. */
  holderPid: z.number().nullable(),
});
export type BlockedCall = z.infer<typeof blockedCallSchema>;

export const blockedCallsSchema = z.object({
  /** The waiting calls, with the longest waits first. */
  waitingCalls: z.array(blockedCallSchema),
  omittedCalls: z.number(),
});
export type BlockedCalls = z.infer<typeof blockedCallsSchema>;
