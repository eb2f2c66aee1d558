/** When the dashboards call a quota or a backup a matter of concern. The thresholds are those of the alerts in contrib/prometheus. */

/** The used share of a limit that counts as nearly full. */
export const NEARLY_FULL = 0.9;
/** A refused write stays in the banner for as long as the charts show its time. */
export const REFUSAL_SHOWN_MINUTES = 10;
export const BACKUP_OVERDUE_MS = 2 * 86_400_000;
/** A quota seldom fills to its last byte, because a write that does not fit is refused as a whole. One write has up to 1 MiB. */
const LAST_WRITE_BYTES = 1024 * 1024;

export function isExhausted(totalBytes: number, freeBytes: number): boolean {
  return freeBytes <= Math.min(LAST_WRITE_BYTES, (1 - NEARLY_FULL) * totalBytes);
}
