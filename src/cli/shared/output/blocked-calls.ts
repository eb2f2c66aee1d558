/** The table of waiting calls, in `kiseki status` and `kiseki profile`. */
import type { BlockedCall, BlockedCalls, Obstacle } from "#client/control/blocked-calls.ts";
import { printable } from "#common/process/printable.ts";
import { columns, type Row } from "./columns.ts";
import { humanCount, humanSeconds } from "./quantities.ts";

const HEADER: Row = ["WAITING PROCESS", "CALL", "FILE", "TIME", "WAITS FOR"];
const OBSTACLES: Readonly<Record<string, string>> = {
  lock: "a lock",
  recall: "a recall",
  node: "the node",
  store: "the store",
  space: "space",
  mount: "the mount",
} satisfies Record<Obstacle, string>;

function causeOf({ waitsFor, holder, holderPid }: BlockedCall): string {
  const what = OBSTACLES[waitsFor] ?? waitsFor;
  if (holderPid !== null) return `${what} of process ${holderPid} on this mount`;
  if (holder === null) return what;
  return `${what} ${waitsFor === "lock" ? "of" : "from"} ${holder.label || `session ${holder.session}`} on ${holder.host || "an unknown host"}`;
}

/** Describes the waiting calls. There are no lines if no call waits. */
export function blockedLines({ waitingCalls = [], omittedCalls = 0 }: Partial<BlockedCalls>): string[] {
  if (waitingCalls.length === 0) return [];
  const rows = waitingCalls.map((call) => {
    const { pid, command, operation, path, ino, seconds } = call;
    return [`${pid} ${command ?? "(ended)"}`, operation, path ?? `inode ${ino}`, humanSeconds(seconds), causeOf(call)].map(printable);
  });
  const lines = columns([HEADER, ...rows], (column) => HEADER[column] !== "TIME");
  return omittedCalls === 0 ? lines : [...lines, `and ${humanCount(omittedCalls)} more`];
}
