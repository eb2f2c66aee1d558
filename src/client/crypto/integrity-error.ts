/**
 * Sealed bytes failed to open: they were changed, moved, sealed by another tenant, or have an unknown format. The message gives the kind of
 * object and the reason, and never a key, name or content.
 */
export class IntegrityError extends Error {
  override readonly name = "IntegrityError";
}
