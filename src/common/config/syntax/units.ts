/** Sizes, counts and durations as people write them. Every option, variable and policy value of these kinds is parsed here. */

const SIZE_UNITS: Record<string, number> = { "": 1, K: 2 ** 10, M: 2 ** 20, G: 2 ** 30, T: 2 ** 40, P: 2 ** 50 };

/**
 * Bytes of "512", "64K", "1.5G", "100Gi", "50GiB", "50GB": units are powers of 1024, in either case. null where it is not a size or
 * not below 2^53.
 */
export function parseSize(text: string): number | null {
  const match = /^(\d{1,16}(?:\.\d{1,6})?)\s*(?:([KMGTP])i?B?|iB|B)?$/i.exec(text.trim());
  if (match === null) return null;
  const bytes = Math.round(Number(match[1]) * (SIZE_UNITS[(match[2] ?? "").toUpperCase()] ?? Number.NaN));
  return Number.isSafeInteger(bytes) ? bytes : null;
}

/** Formats a size in the largest unit that divides it, such as "256M". parseSize reads it back. */
export function formatSize(bytes: number): string {
  const unit = ["P", "T", "G", "M", "K"].find((name) => bytes > 0 && bytes % (SIZE_UNITS[name] ?? 1) === 0) ?? "";
  return `${bytes / (SIZE_UNITS[unit] ?? 1)}${unit}`;
}

const COUNT_EXPONENTS: Record<string, number> = { K: 3, M: 6, G: 9 };

/** A number of things: "500", "1e6", "50M", "1.5K". Suffixes are powers of 1000. null unless it is a whole number, 0 or more. */
export function parseQuantity(text: string): number | null {
  if (text.trim() === "") return null;
  const [, digits, suffix = ""] = /^(\d+(?:\.\d+)?)\s*([KMG])$/i.exec(text.trim()) ?? [];
  const count = Number(digits === undefined ? text : `${digits}e${COUNT_EXPONENTS[suffix.toUpperCase()]}`);
  return Number.isSafeInteger(count) && count >= 0 ? count : null;
}

export const SECOND_MS = 1_000;
export const MINUTE_MS = 60 * SECOND_MS;
const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

/** A lone "M" is no unit: it means months to systemd and minutes to others. */
const DURATION_UNITS: readonly (readonly [RegExp, number])[] = [
  [/^(?:w|weeks?)$/i, 7 * DAY_MS],
  [/^(?:d|days?)$/i, DAY_MS],
  [/^(?:h|hrs?|hours?)$/i, HOUR_MS],
  [/^m$/, MINUTE_MS],
  [/^(?:mins?|minutes?)$/i, MINUTE_MS],
  [/^(?:s|secs?|seconds?)$/i, SECOND_MS],
  [/^(?:ms|msecs?|milliseconds?)$/i, 1],
];
const BARE_NUMBER = /^\d{1,12}(?:\.\d{1,6})?$/;
const TERM = /(\d{1,12}(?:\.\d{1,6})?)\s*([A-Za-z]+)\s*/gy;
/** Slurm's [DAYS-]HH:MM:SS and DAYS-HH:MM. "30:00" is refused: it is minutes and seconds to Slurm, hours and minutes on a clock. */
const CLOCK = /^(?:(\d{1,5})-(?=\d\d?:)|(?=\d+:\d+:))(\d{1,6}):([0-5]\d)(?::([0-5]\d))?$/;

/** Parses "90s", "1h30m", "2 days": each unit at most once, the largest first. */
function sumOfTerms(text: string): number | null {
  let [ms, length, previousUnitMs] = [0, 0, Number.POSITIVE_INFINITY];
  for (const [term, number, unit = ""] of text.matchAll(TERM)) {
    const unitMs = DURATION_UNITS.find(([pattern]) => pattern.test(unit))?.[1];
    if (unitMs === undefined || unitMs >= previousUnitMs) return null;
    ms += Number(number) * unitMs;
    length += term.length;
    previousUnitMs = unitMs;
  }
  return length > 0 && length === text.length ? ms : null;
}

function clockTime(text: string): number | null {
  const match = CLOCK.exec(text);
  if (match === null) return null;
  return [DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS].reduce((ms, unitMs, i) => ms + Number(match[i + 1] ?? 0) * unitMs, 0);
}

/**
 * Milliseconds of "250ms", "1.5h", "1h30m", "7d", "00:30:00", "1-12:00:00". null where it is not a duration.
 * @param bareUnitMs the unit of a number that has none. null, for options where a wrong guess destroys data: only 0 needs no unit.
 */
export function parseDuration(text: string, bareUnitMs: number | null): number | null {
  const trimmed = text.trim();
  const isBare = BARE_NUMBER.test(trimmed);
  if (isBare && bareUnitMs === null && Number(trimmed) !== 0) return null;
  const ms = isBare ? Number(trimmed) * (bareUnitMs ?? 0) : (clockTime(trimmed) ?? sumOfTerms(trimmed));
  return ms !== null && Number.isSafeInteger(Math.round(ms)) ? Math.round(ms) : null;
}

/** Milliseconds of a duration whose bare numbers are seconds, as in libfuse's attr_timeout. */
export function parseSeconds(text: string): number | null {
  return parseDuration(text, SECOND_MS);
}

/**
 * Parses a setting that is named after its unit, such as trash_days: "14" and "2w" are 14. Returns null unless the duration is a whole
 * number of the unit.
 */
export function parseDurationIn(text: string, unitMs: number): number | null {
  if (text.trim() !== "" && !Number.isNaN(Number(text))) return parseQuantity(text);
  const ms = parseDuration(text, null);
  return ms !== null && ms % unitMs === 0 ? ms / unitMs : null;
}
