import type { OpName, RequestOf } from "#common/protocol/messages.ts";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";
import { inosOfDelta } from "#common/protocol/model/touched-inos.ts";

/** A batch can change a thousand inodes. */
const INOS_MAX = 16;

/** The namespace and the inodes of a request, for the trace. Its other fields can hold keys or content. */
export function subjectOf(op: OpName, request: object): { ns: unknown; inos: unknown[] | undefined } {
  const { ns, ino, dir, key } = request as { ns?: unknown; ino?: unknown; dir?: unknown; key?: Uint8Array };
  if (op === "commit") return { ns, inos: inosOfDelta((request as RequestOf<"commit">).delta).slice(0, INOS_MAX) };
  const only = op === "lookup" && key !== undefined ? inodeOfKey(key) : (ino ?? dir);
  return { ns, inos: only === undefined ? undefined : [only] };
}
