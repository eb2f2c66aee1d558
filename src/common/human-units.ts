/** Formats sizes and latencies for the commands and the dashboard. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** Formats a size such as "0 B", "12.3 MiB": three digits are enough to compare by eye. */
export function humanBytes(bytes: number): string {
  const power = bytes < 1 ? 0 : Math.min(Math.floor(Math.log2(bytes) / 10), UNITS.length - 1);
  const value = bytes / 1_024 ** power;
  return `${value.toFixed(power === 0 || value >= 100 ? 0 : 1)} ${UNITS[power]}`;
}

/** Formats a short duration such as "850 us", "3.2 ms", "12 s". */
export function humanLatency(seconds: number): string {
  const [value, unit] = seconds < 1e-3 ? [seconds * 1e6, "us"] : seconds < 1 ? [seconds * 1e3, "ms"] : [seconds, "s"];
  return `${value.toFixed(value >= 10 ? 0 : 1)} ${unit}`;
}
