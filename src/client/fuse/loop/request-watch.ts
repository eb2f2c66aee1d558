/** Statistics and tracing of the kernel's requests. */
import { OperationTimes } from "#common/metrics/operation-times.ts";

/** A completed request. */
export interface WatchedRequest {
  /** As fuse_lowlevel_ops names it. */
  readonly operation: string;
  readonly ino: number;
  /** The calling thread. 0: the kernel itself. */
  readonly pid: number;
  readonly ms: number;
  /** The errno's name. null: success. */
  readonly error: string | null;
  readonly bytes: number;
}

export class RequestWatch {
  readonly times = new OperationTimes<string>();
  /** Called for each completed request. */
  readonly watchers = new Set<(request: WatchedRequest) => void>();
}
