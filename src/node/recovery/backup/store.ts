import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { ChunkNames } from "#node/chunks/chunk-names.ts";

export interface StoredFile {
  readonly name: string;
  readonly bytes: number;
  /** The modification time, by the store's clock. */
  readonly modifiedMs: number;
}

/** The storage for a backup or a restore: files by path, each written atomically. */
export interface BackupStore {
  /** Rejects unless backups may write and delete here: see src/node/chunks/nesting/rules.ts. @throws CommandError */
  requireOwnPlace(): Promise<void>;
  /** The names of a directory's files, which may be millions, and may be removed meanwhile. None if the directory does not exist. */
  files(directory: string): AsyncIterable<string>;
  /** Lists the same files as `files`, with their sizes and times. */
  entries(directory: string): AsyncIterable<StoredFile>;
  directories(directory: string): Promise<string[]>;
  /** Creates or replaces a file, durably. */
  put(path: string, content: Uint8Array): Promise<void>;
  /** The file's content, or null if there is no such file. */
  get(path: string): Promise<Uint8Array | null>;
  /** Like put, for files that may exceed memory. Such a file must be read with `read`. */
  write(path: string, content: AsyncIterable<Uint8Array>): Promise<void>;
  /** @throws the store's error where there is no such file */
  read(path: string): AsyncIterable<Uint8Array>;
  /** Removes a file, or a directory recursively. A missing path is not an error. */
  remove(path: string): Promise<void>;
  /** Removes up to BATCH_CHUNKS_MAX files from a directory of chunks. Absent where `remove` never executes late. */
  removeChunks?(directory: string, names: readonly string[]): Promise<void>;
  /** The names under which no such removal can hit a chunk. Absent: their ids. */
  chunkNames?(): Promise<Pick<ChunkNames, "of">>;
  /** Excludes other writers until `close`. @throws Error if it is in use */
  lock(): Promise<void>;
  /** Rejects if the lock was lost. Absent where it lasts as long as the process. */
  confirmLock?(): Promise<void>;
  /** Announces a reader of the file, until the result is disposed or the process dies. It excludes nobody. */
  hold(path: string): Promise<AsyncDisposable>;
  /** Whether the file has a reader that `hold` has announced. Only the holder of the lock may ask. */
  isHeld(path: string): Promise<boolean>;
  close(): MaybePromise<void>;
}
