/** The message of anything that can be thrown. */
export function messageOf(error: unknown): string {
  // A `using` cleanup has failed after an earlier error, which is the cause.
  if (error instanceof SuppressedError) return messageOf(error.suppressed);
  return error instanceof Error ? error.message : String(error);
}
