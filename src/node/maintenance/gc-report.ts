/** Sums the results of a sweep's parts. */
import type { GcReport } from "#common/protocol/messages.ts";

export const NO_CHUNKS: GcReport = { chunks: 0, bytes: 0, freedChunks: 0, freedBytes: 0, keptChunks: 0, keptBytes: 0 };

export function sumReports(a: GcReport, b: GcReport): GcReport {
  return {
    chunks: a.chunks + b.chunks,
    bytes: a.bytes + b.bytes,
    freedChunks: a.freedChunks + b.freedChunks,
    freedBytes: a.freedBytes + b.freedBytes,
    keptChunks: a.keptChunks + b.keptChunks,
    keptBytes: a.keptBytes + b.keptBytes,
  };
}
