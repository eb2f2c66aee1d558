/** The one request of `kiseki migrate`. It converts records and chunks with the ordinary requests. */

/** begin: admits the session to the tenant's data. release: deletes re-encrypted format 1 chunks. finish: opens the tenant to all clients. */
export const MIGRATE_STEPS = ["begin", "release", "finish"] as const;
/** paused: nothing was released because a backup is running. */
export const MIGRATE_STATES = ["migrating", "paused", "migrated"] as const;

export interface MigrateMessage {
  /** `chunks`: format 1 ids, for "release". An empty list stands for all of the tenant's. */
  request: { step: (typeof MIGRATE_STEPS)[number]; chunks: Uint8Array[] };
  response: { state: (typeof MIGRATE_STATES)[number] };
}
