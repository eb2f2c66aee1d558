/** Formats the progress of staging. */
import type { ReportedProgress } from "#client/control/control.ts";
import { humanBytes, humanCount, humanSeconds } from "../shared/output/quantities.ts";

/** The time constant of the rate's moving average. */
const RATE_WINDOW_SECONDS = 10;

/** The recent rate in bytes per second. */
export class RateMeter {
  #last: { atMs: number; bytes: number } | null = null;
  #rate: number | null = null;

  /** @param atMs performance.now() */
  add(bytes: number, atMs: number): void {
    const last = this.#last;
    this.#last = { atMs, bytes };
    if (last === null || atMs <= last.atMs) return;
    const seconds = (atMs - last.atMs) / 1_000;
    const rate = Math.max(bytes - last.bytes, 0) / seconds;
    // Older samples get exponentially less weight.
    const weight = this.#rate === null ? 1 : 1 - Math.exp(-seconds / RATE_WINDOW_SECONDS);
    this.#rate = (this.#rate ?? 0) * (1 - weight) + rate * weight;
  }

  /** The transfer rate, or null until there are two samples. */
  get bytesPerSecond(): number | null {
    return this.#rate;
  }
}

/** "1.2 GiB of 10.0 GiB (12 %), 35 s left, 250 MiB/s, 340 of 1,000 files": the most important first. */
export function progressText(progress: ReportedProgress, bytesPerSecond: number | null): string {
  const { files, bytes, filesDone, bytesDone, walked } = progress;
  const share = walked && bytes > 0 ? ` (${Math.floor((100 * bytesDone) / bytes)} %)` : "";
  const parts = [`${humanBytes(bytesDone)} of ${humanBytes(bytes)}${walked ? share : " found so far"}`];
  // Round up, so that the last second does not show as 0.
  if (walked && bytesDone < bytes && bytesPerSecond !== null && bytesPerSecond > 0)
    parts.push(`${humanSeconds(Math.ceil((bytes - bytesDone) / bytesPerSecond))} left`);
  if (bytesPerSecond !== null) parts.push(`${humanBytes(bytesPerSecond)}/s`);
  parts.push(`${humanCount(filesDone)} of ${humanCount(files)} files`);
  if (progress.waiting === true) parts.push("fetched by another job");
  return parts.join(", ");
}
