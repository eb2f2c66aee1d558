/** Statistics and tracing of the kernel's requests. */

import { type Logger, roundedMs } from "#common/log.ts";
import { OperationTimes } from "#common/metrics/operation-times.ts";
import type { CallOrigin } from "./call-origin.ts";
import type { WaitingCall } from "./waiting-calls.ts";

/** A completed request. */
export interface WatchedRequest {
  /** The operation, as fuse_lowlevel_ops names it. */
  readonly operation: string;
  readonly ino: number;
  /** The calling thread. 0: the kernel itself. */
  readonly pid: number;
  readonly ms: number;
  /** The errno's name. null: success. */
  readonly error: string | null;
  readonly bytes: number;
}

/** A request that has no reply yet. */
export interface PendingCall extends WaitingCall {
  /** The parts of the request that `kiseki status` shows, or null if they are unknown. */
  readonly origin: CallOrigin | null;
}

export class RequestWatch {
  /** The dispatcher's pending calls, by request id. */
  pending: ReadonlyMap<number, PendingCall> = new Map();
  readonly times = new OperationTimes<string>();
  /** Called for each completed request. */
  readonly watchers = new Set<(request: WatchedRequest) => void>();

  /** Logs each completed request from now on. */
  traceTo(log: Logger): void {
    this.watchers.add(({ operation, ino, pid, ms, error, bytes }) =>
      log.trace?.({ op: operation, ino, caller: pid, result: error ?? "ok", ms: roundedMs(ms), bytes }, "call"),
    );
  }
}
