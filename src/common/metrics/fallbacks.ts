/**
 * The parts of this mount that have failed, and that it works without. A fallback keeps the bytes right, so only its report shows that
 * the mount is slower or less protected than it should be.
 */

export const FALLBACK_PARTS = [
  "readers",
  "workers",
  "chunk_servers",
  "fabric",
  "probe",
  "notifier",
  "supervisor",
  "disk_cache",
  "policy",
  "paths",
] as const;
export type FallbackPart = (typeof FALLBACK_PARTS)[number];

export interface Fallback {
  readonly part: FallbackPart;
  /** What has failed, and what the mount does instead. */
  readonly message: string;
}

const active = new Map<FallbackPart, string>();

export function beginFallback(part: FallbackPart, message: string): void {
  active.set(part, message);
}

export function endFallback(part: FallbackPart): void {
  active.delete(part);
}

/** The fallbacks that have begun and not ended. TransferPool derives its own from its state. */
export function activeFallbacks(): Fallback[] {
  return Array.from(active, ([part, message]) => ({ part, message }));
}
