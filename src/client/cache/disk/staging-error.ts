/** Staging errors. */

export type StagingErrorCode =
  | "not_found"
  | "capacity" // CacheCapacityExceeded
  | "cancelled"
  | "timeout"
  | "busy"; // the same dataset is being staged or released

/** Staging failed. Fetched data stays for the next attempt. The message is ready for the user. */
export class StagingError extends Error {
  override readonly name: string = "StagingError";
  readonly code: StagingErrorCode;

  constructor(code: StagingErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.code = code;
  }
}

/** The data to pin does not fit. No pinned data was evicted. */
export class CacheCapacityExceeded extends StagingError {
  override readonly name = "CacheCapacityExceeded";

  constructor(message: string, options?: { cause?: unknown }) {
    super("capacity", message, options);
  }
}
