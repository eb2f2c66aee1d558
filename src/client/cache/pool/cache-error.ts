/** cache_dir is unusable. The message gives the cause and the remedy. */
export class CacheDirectoryError extends Error {
  override readonly name = "CacheDirectoryError";
}

/**
 * Why a pool is unavailable. not_found: no such pool. in_use: another process holds its lock. not_yours: it belongs to another tenant or
 * user. failed: the handover failed, and the pool is unchanged.
 */
export type PoolErrorCode = "not_found" | "in_use" | "not_yours" | "failed";

/** A pool is unavailable. The message is ready for the user. */
export class PoolError extends Error {
  override readonly name = "PoolError";
  readonly code: PoolErrorCode;

  constructor(code: PoolErrorCode, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.code = code;
  }
}
