/** Codecs for chunk transfers over TLS. The chunk itself is the frame's body. */

import { CHUNK_RELEASE_MAX, RECEIPT_BYTES, RECEIPTS_MAX, SEALED_CHUNK_MAX_BYTES } from "../../limits.ts";
import type { ChunkReceipt, RequestOf, ResponseOf } from "../../messages.ts";
import { bytes, chunkId, each, flag, integer, items, tuple } from "../fields.ts";

export const chunkPutCodec = {
  encodeRequest: (r: RequestOf<"chunkPut">): unknown[] => [chunkId(r.id)],
  decodeRequest: (f: unknown[]): RequestOf<"chunkPut"> => ({ id: chunkId(tuple(f, 1, "chunkPut")[0]) }),
  encodeResponse: (a: ResponseOf<"chunkPut">): unknown[] => [flag(a.existed, "existed"), bytes(a.receipt, 0, RECEIPT_BYTES, "receipt")],
  decodeResponse: (f: unknown[]): ResponseOf<"chunkPut"> => ({
    existed: flag(tuple(f, 2, "chunkPut response")[0], "existed"),
    receipt: bytes(f[1], 0, RECEIPT_BYTES, "receipt"),
  }),
};

export const chunkVerifyCodec = {
  encodeRequest: (r: RequestOf<"chunkVerify">): unknown[] => [chunkId(r.id)],
  decodeRequest: (f: unknown[]): RequestOf<"chunkVerify"> => ({ id: chunkId(tuple(f, 1, "chunkVerify")[0]) }),
};

export const chunkStoredCodec = {
  encodeRequest: (r: RequestOf<"chunkStored">): unknown[] => [chunkId(r.id), bytes(r.receipt, RECEIPT_BYTES, RECEIPT_BYTES, "receipt")],
  decodeRequest: (f: unknown[]): RequestOf<"chunkStored"> => ({
    id: chunkId(tuple(f, 2, "chunkStored")[0]),
    receipt: bytes(f[1], RECEIPT_BYTES, RECEIPT_BYTES, "receipt"),
  }),
  encodeResponse: (a: ResponseOf<"chunkStored">): unknown[] => [flag(a.isStored, "isStored")],
  decodeResponse: (f: unknown[]): ResponseOf<"chunkStored"> => ({ isStored: flag(tuple(f, 1, "chunkStored response")[0], "isStored") }),
};

export function encodeReceipts(receipts: readonly ChunkReceipt[]): unknown[] {
  return each(items(receipts, RECEIPTS_MAX, "receipts"), chunkStoredCodec.encodeRequest);
}

export function decodeReceipts(input: unknown): ChunkReceipt[] {
  return each(items(input, RECEIPTS_MAX, "receipts"), (one) => chunkStoredCodec.decodeRequest(tuple(one, 2, "receipt")));
}

function storedFlags(input: unknown): boolean[] {
  return each(items(input, RECEIPTS_MAX, "areStored"), (isStored) => flag(isStored, "isStored"));
}

export const chunkReceiptsCodec = {
  encodeRequest: (r: RequestOf<"chunkReceipts">): unknown[] => [encodeReceipts(r.receipts)],
  decodeRequest: (f: unknown[]): RequestOf<"chunkReceipts"> => ({ receipts: decodeReceipts(tuple(f, 1, "chunkReceipts")[0]) }),
  encodeResponse: (a: ResponseOf<"chunkReceipts">): unknown[] => [storedFlags(a.areStored)],
  decodeResponse: (f: unknown[]): ResponseOf<"chunkReceipts"> => ({ areStored: storedFlags(tuple(f, 1, "chunkReceipts response")[0]) }),
};

export const chunkReleaseCodec = {
  encodeRequest: (r: RequestOf<"chunkRelease">): unknown[] => [each(items(r.ids, CHUNK_RELEASE_MAX, "chunk ids"), chunkId)],
  decodeRequest: (f: unknown[]): RequestOf<"chunkRelease"> => ({
    ids: each(items(tuple(f, 1, "chunkRelease")[0], CHUNK_RELEASE_MAX, "chunk ids"), chunkId),
  }),
};

export const chunkGetCodec = {
  encodeRequest: (r: RequestOf<"chunkGet">): unknown[] => [
    chunkId(r.id),
    integer(r.offset, 0, SEALED_CHUNK_MAX_BYTES, "offset"),
    integer(r.length, 1, SEALED_CHUNK_MAX_BYTES, "length"),
  ],
  decodeRequest: (f: unknown[]): RequestOf<"chunkGet"> => ({
    id: chunkId(tuple(f, 3, "chunkGet")[0]),
    offset: integer(f[1], 0, SEALED_CHUNK_MAX_BYTES, "offset"),
    length: integer(f[2], 1, SEALED_CHUNK_MAX_BYTES, "length"),
  }),
  encodeResponse: (a: ResponseOf<"chunkGet">): unknown[] => [integer(a.totalBytes, 0, SEALED_CHUNK_MAX_BYTES, "totalBytes")],
  decodeResponse: (f: unknown[]): ResponseOf<"chunkGet"> => ({
    totalBytes: integer(tuple(f, 1, "chunkGet response")[0], 0, SEALED_CHUNK_MAX_BYTES, "totalBytes"),
  }),
};
