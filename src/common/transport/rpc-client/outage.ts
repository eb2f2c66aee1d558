import { NodeError, TransportError } from "#common/protocol/errors.ts";

/** Whether the error is an outage, not a refusal: no node responds, it is stopping or incompatible, or the tenant has no owner. */
export function isAway(error: unknown): boolean {
  if (error instanceof NodeError) return error.code === "moved" || error.code === "shutting_down";
  return error instanceof TransportError && ["unreachable", "timeout", "version"].includes(error.kind);
}
