/** Leases on byte ranges, which order the reads and writes of several mounts (node/coherence/leases/range-leases.ts). */
import { bad, count, flag, integer, list, mapped, nullable, oneOf, operation, struct } from "../codec/fields.ts";
import { CLAIMED_FILES_MAX, CLAIMED_RANGES_MAX, RANGES_AHEAD_MAX } from "../limits.ts";
import type { ByteRange } from "../model/byte-ranges.ts";
import { inode, namespace } from "./common.ts";

function notEmpty(range: ByteRange): ByteRange {
  if (range.start >= range.end) throw bad("end", range.end, "position after the start");
  return range;
}

const range = mapped(struct({ start: count, end: count }), notEmpty, notEmpty);
const file = { ns: namespace, ino: inode };

export const RANGE_OPS = {
  /**
   * Recalls `range` from other sessions, and leases it. The ranges `ahead` are added as far as that needs no further recall. `id` is the
   * client's, and rises. `isWhole`: the session is the file's only user, and has an exclusive lease instead, though not for write-behind.
   * If neither is granted, the node is at a limit, and the client may access the range once.
   */
  rangeLease: operation(
    175,
    { ...file, id: count, isWrite: flag, range, ahead: list(range, RANGES_AHEAD_MAX), wantsWhole: flag },
    { granted: list(range, RANGES_AHEAD_MAX + 1), isWhole: flag },
  ),
  /** Responds when other sessions have flushed their earlier writes in the range. They keep their leases. */
  rangeFlush: operation(176, { ...file, range }, {}),
  /**
   * Names the ranges in which the session has buffered writes. `lost`: indexes of the files that other sessions may have written meanwhile.
   *
   *   declare   first on each connection: these replace all of the session's ranges
   *   add       before it acknowledges the recall of exclusive leases
   *   settle    the files that a declaration has lost are flushed
   */
  rangeClaim: operation(
    177,
    {
      kind: oneOf(["declare", "add", "settle"]),
      files: list(struct({ ...file, ranges: list(range, CLAIMED_RANGES_MAX) }), CLAIMED_FILES_MAX),
    },
    { lost: list(integer(0, CLAIMED_FILES_MAX - 1), CLAIMED_FILES_MAX) },
  ),
  /** Returns all of the session's ranges of the file. */
  rangeRelease: operation(178, file, {}),
  /**
   * Node to client: flush the writes in `range`. For another session's "read", also stop writing there; for its "write", stop caching too.
   * `yielded` extends `range` within `wanted`; null: the flush is still running, and the node repeats the recall with the same `id`.
   * A recall can overtake the response to the session's last rangeLease, whose id is `after`.
   */
  rangeRecall: operation(
    179,
    { ...file, id: count, after: count, purpose: oneOf(["flush", "read", "write"]), range, wanted: range },
    { yielded: nullable(range) },
  ),
};
