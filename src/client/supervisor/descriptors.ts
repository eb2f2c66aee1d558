/** Constants shared by the supervisor and the mount processes that it starts. */

/** Descriptor numbers under which a child inherits /dev/fuse and the shared memory. */
export const DEVICE_FD = 3;
export const MEMORY_FD = 4;

/** The shared memory's name, as /proc shows it behind "/memfd:". */
export const MEMORY_NAME = "kiseki-mount";

/** Offsets of 32-bit words in the shared memory. This one holds a value of END: whether the mount has ended, and how. */
export const IS_OVER_AT = 0;
/** The pid that handles SIGUSR2 by unmounting. Before it is recorded here, the signal would kill the process. */
export const LISTENER_AT = 4;
/** The pid and start time of the mount process, from its start on: memory-header.ts. */
export const PROCESS_AT = 8;
/** The words that pass sync(2) to the mount process: sync/sync-words.ts. */
export const SYNC_WORDS_AT = 32;
export const END = { none: 0, well: 1, failed: 2 } as const;
