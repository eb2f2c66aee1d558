/** Measures the file content that travels in a message's header: the region records, which hold small files and small writes. */
import type { FileRecords, InodeBundle, OpName, RequestOf, ResponseOf, StoredRecord } from "../messages.ts";
import { isRegionKey } from "./record-keys.ts";

/** The encryption, header and one extent of a region record (docs/internals/FORMATS.md). They would inflate the count of tiny files. */
const FRAMING_BYTES = 73;

const ofRecord = (record: Pick<StoredRecord, "value"> | null | undefined): number =>
  Math.max(0, (record?.value.length ?? 0) - FRAMING_BYTES);
const ofInode = (inode: InodeBundle | null | undefined): number => ofRecord(inode?.region0);
const ofFile = (file: FileRecords | undefined): number => ofInode(file?.inode) + ofRecord(file?.region?.record);

type Measure<O extends OpName> = (response: ResponseOf<O>, request: RequestOf<O>) => number;

const IN_RESPONSES: { readonly [O in OpName]?: Measure<O> } = {
  get: ({ records }, { keys }) => keys.reduce((sum, key, i) => sum + (isRegionKey(key) ? ofRecord(records[i]) : 0), 0),
  inode: ({ inode }) => ofInode(inode),
  lookup: ({ inode }) => ofInode(inode),
  list: ({ entries }) => entries.reduce((sum, { inode }) => sum + ofInode(inode), 0),
  range: ({ records }) => records.reduce((sum, { key, record }) => sum + (isRegionKey(key) ? ofRecord(record) : 0), 0),
  queueFetch: ({ inode, records }) => records.reduce((sum, record) => sum + ofRecord(record), ofInode(inode)),
  rangeLease: ({ file }) => ofFile(file),
  rangeGlimpse: ({ file }) => ofFile(file),
};

export function inlineBytesOfResponse<O extends OpName>(op: O, request: RequestOf<O>, response: ResponseOf<O>): number {
  return IN_RESPONSES[op]?.(response, request) ?? 0;
}

export function inlineBytesOfRequest<O extends OpName>(op: O, request: RequestOf<O>): number {
  if (op !== "commit") return 0;
  return (request as RequestOf<"commit">).delta.puts.reduce((sum, put) => sum + (isRegionKey(put.key) ? ofRecord(put) : 0), 0);
}
