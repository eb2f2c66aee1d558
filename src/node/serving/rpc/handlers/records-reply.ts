/** The reply to `get`, for a live namespace or a snapshot. */
import { freeMemory } from "#common/process/free-memory.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { FRAME_HEADER_MAX_BYTES } from "#common/protocol/limits.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import type { Reply } from "#common/transport/rpc-server/frame-server.ts";

/** Total size of the records in one `get`. The rest of the frame is left for MessagePack's overhead. */
export const GET_MAX_BYTES = FRAME_HEADER_MAX_BYTES / 2;

/** Values of this size are freed as soon as they are sent, so that the next ones cause no page faults. */
const LARGE_VALUE_BYTES = 64 * 1024;
const isLarge = (record: StoredRecord | null): record is StoredRecord => record !== null && record.value.length >= LARGE_VALUE_BYTES;
const freeRecord = ({ value }: StoredRecord): void => freeMemory(value);

/** `records` is null if they exceed GET_MAX_BYTES. @throws NodeError "bad_request" */
export function recordsReply(records: (StoredRecord | null)[] | null): Reply<"get"> {
  if (records === null) throw new NodeError("bad_request", `the requested records exceed ${GET_MAX_BYTES} bytes; request fewer at once`);
  return records.some(isLarge)
    ? { response: { records }, onTaken: () => records.filter(isLarge).forEach(freeRecord) }
    : { response: { records } };
}
