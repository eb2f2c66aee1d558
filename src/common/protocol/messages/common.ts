/** Fields that the messages of several subjects share. */
import { bad, bytes, type Codec, checkInteger, count, list, mapped, matching, struct, text } from "../codec/fields.ts";
import { ADDRESS_MAX_LENGTH, CHUNK_ID_BYTES, INO_MAX, LEASE_INOS_MAX, NAMESPACE_NAME_PATTERN, SESSION_ID_BYTES } from "../limits.ts";
import type { ByteRange } from "../model/byte-ranges.ts";
import { namespaceOf } from "../model/snapshots.ts";

export function inode(value: unknown, what: string): number {
  return checkInteger(value, 1, INO_MAX, what);
}

function notEmpty(range: ByteRange): ByteRange {
  if (range.start >= range.end) throw bad("end", range.end, "position after the start");
  return range;
}

export const byteRange = mapped(struct({ start: count, end: count }), notEmpty, notEmpty);
export const chunkId = bytes(CHUNK_ID_BYTES);
export const sessionId = bytes(SESSION_ID_BYTES);
/** An address is HOST:PORT. Only the length is checked here. */
export const address = text(ADDRESS_MAX_LENGTH);
/** Release versions, names and descriptions. */
export const TEXT_MAX_LENGTH = 256;
export const shortText = text(TEXT_MAX_LENGTH);

/** Most messages of a connection name the same namespace: its pattern is matched once. */
let lastNamespace = "";

/** A namespace, or one of its snapshots as NAMESPACE@ID. */
export function namespace(value: unknown, what: string): string {
  if (value === lastNamespace && lastNamespace !== "") return lastNamespace;
  if (typeof value !== "string" || !NAMESPACE_NAME_PATTERN.test(namespaceOf(value)))
    throw bad(what, value, `name like ${NAMESPACE_NAME_PATTERN}`);
  lastNamespace = value;
  return value;
}

/** Like namespace, where a snapshot makes no sense. Tenant names have the same syntax. */
export const namespaceName = matching(NAMESPACE_NAME_PATTERN);

/** Some inodes of one namespace. */
export const someInodes = { ns: namespace, inos: list(inode, LEASE_INOS_MAX) };

const NONE = -1;

/** A count, or null for no limit or an unknown value. */
export const countOrNone: Codec<number | null> = {
  encode: (value, what) => (value === null ? NONE : count(value, what)),
  decode: (input, what) => (input === NONE ? null : count(input, what)),
};
