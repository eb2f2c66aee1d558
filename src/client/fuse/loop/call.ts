/** A request in flight, and the route to its operation. */

import type { OperationRecord } from "#common/metrics/operation-times.ts";
import type { Operation } from "../ops/operations.ts";
import type { RequestId } from "../wire/reply-writer.ts";
import type { RequestCaller } from "../wire/requests.ts";
import type { CallOrigin } from "./call-origin.ts";
import type { RequestWatch } from "./request-watch.ts";
import type { WaitingCall } from "./waiting-calls.ts";

/** The requests by which the kernel resolves a path and checks permissions, before the request of the system call itself. */
const PATH_WALK: ReadonlySet<Operation["name"]> = new Set<Operation["name"]>(["lookup", "getattr", "readlink", "getxattr"]);

/** An operation, with what each of its requests would otherwise look up by name. All have one shape, which keeps the dispatch fast. */
export interface Route extends Required<Operation> {
  readonly isPathWalk: boolean;
  readonly times: OperationRecord;
}

export function routeOf({ name, call, reply, moved = () => 0 }: Operation, watch: RequestWatch): Route {
  return { name, call, reply, moved, isPathWalk: PATH_WALK.has(name), times: watch.times.of(name) };
}

export interface FuseCall extends WaitingCall, RequestId {
  readonly operation: Route;
  /** The parts of the request that `kiseki status` shows, or null until the call has to wait. */
  origin: CallOrigin | null;
  /** The request's caller, or null until the operation asks for it. */
  caller: RequestCaller | null;
}
