import { DAY_MS, parseDurationIn } from "#common/config/syntax/units.ts";
import { usageError } from "#common/process/failure.ts";

/** The longest validity is 100 years. The CA's own expiry limits the validity anyway. */
const DAYS_MAX = 36_525;

/** @throws CommandError */
export function parseDays(text: string): number {
  const days = parseDurationIn(text, DAY_MS);
  if (days !== null && days >= 1 && days <= DAYS_MAX) return days;
  throw usageError(`--days ${text}: expected a whole number from 1 to ${DAYS_MAX}`);
}
