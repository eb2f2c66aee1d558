/** Decodes one page of a B-tree (sqlite.org/fileformat.html, sections 1.6 and 2.1). Any of its bytes may be wrong. */
import { MIB } from "#common/protocol/limits.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import type { PageFile } from "./page-file.ts";

export type Value = number | string | Uint8Array | null;

export interface Cell {
  /** It is 0 in an index, and in a table without rowids. */
  readonly rowid: number;
  readonly values: Value[];
}

export interface BtreePage {
  readonly hasRowids: boolean;
  readonly children: readonly number[];
  /** Yields null for a cell that cannot be decoded. */
  cells(): Generator<Cell | null>;
}

/** The first page begins with the header of the file. */
const FILE_HEADER_BYTES = 100;
const PageType = { interiorIndex: 2, interiorTable: 5, leafIndex: 10, leafTable: 13 } as const;
const POINTER_BYTES = 4;
const OVERFLOW_BYTES = PAGE_BYTES - POINTER_BYTES;
/** The limits on the part of a payload that stays on its page. */
const LOCAL_MIN_BYTES = Math.floor(((PAGE_BYTES - 12) * 32) / 255) - 23;
const LOCAL_INDEX_MAX_BYTES = Math.floor(((PAGE_BYTES - 12) * 64) / 255) - 23;
const LOCAL_TABLE_MAX_BYTES = PAGE_BYTES - 35;
/** No request can store a row of this size, so a larger length is corrupt. */
const PAYLOAD_MAX_BYTES = 32 * MIB;
/** The sizes of the serial types below 12. */
const FIXED_BYTES = [0, 1, 2, 3, 4, 6, 8, 8, 0, 0];
const FIRST_STRING_TYPE = 12;

/** Reads consecutive varints. No number in a node's databases needs the ninth byte. @throws RangeError */
class Varints {
  readonly #bytes: Buffer;
  at: number;

  constructor(bytes: Buffer, at: number) {
    this.#bytes = bytes;
    this.at = at;
  }

  next(): number {
    for (let value = 0; value <= Number.MAX_SAFE_INTEGER;) {
      const byte = this.#bytes.readUInt8(this.at++);
      value = value * 0x80 + (byte & 0x7f);
      if (byte < 0x80) return value;
    }
    throw new RangeError("a varint is too large");
  }
}

function decodeValue(type: number, bytes: Buffer): Value {
  if (type >= FIRST_STRING_TYPE) return type % 2 === 0 ? bytes : bytes.toString();
  if (type === 0) return null;
  if (type >= 8) return type - 8;
  if (type === 7) return bytes.readDoubleBE();
  return type === 6 ? Number(bytes.readBigInt64BE()) : bytes.readIntBE(0, bytes.length);
}

/** @throws RangeError */
function decodeRecord(payload: Buffer): Value[] {
  const types = new Varints(payload, 0);
  const headerBytes = types.next();
  const values: Value[] = [];
  let at = headerBytes;
  while (types.at < headerBytes) {
    const type = types.next();
    const bytes = type >= FIRST_STRING_TYPE ? Math.floor((type - FIRST_STRING_TYPE) / 2) : FIXED_BYTES[type];
    if (bytes === undefined || at + bytes > payload.length) throw new RangeError("a column is outside its row");
    values.push(decodeValue(type, payload.subarray(at, at + bytes)));
    at += bytes;
  }
  if (at !== payload.length) throw new RangeError("a row is longer than its columns");
  return values;
}

/** The bytes behind a break in the chain of overflow pages are zeros. @throws RangeError */
function decodeCell(file: PageFile, content: Buffer, at: number, hasRowid: boolean): Cell {
  const head = new Varints(content, at);
  const bytes = head.next();
  const rowid = hasRowid ? head.next() : 0;
  if (bytes > PAYLOAD_MAX_BYTES) throw new RangeError("a row is too long");
  const localMax = hasRowid ? LOCAL_TABLE_MAX_BYTES : LOCAL_INDEX_MAX_BYTES;
  if (bytes <= localMax) return { rowid, values: decodeRecord(content.subarray(head.at, head.at + bytes)) };
  const surplus = LOCAL_MIN_BYTES + ((bytes - LOCAL_MIN_BYTES) % OVERFLOW_BYTES);
  const local = surplus <= localMax ? surplus : LOCAL_MIN_BYTES;
  let next = content.readUInt32BE(head.at + local);
  const payload = Buffer.alloc(bytes);
  for (let done = content.copy(payload, 0, head.at, head.at + local); done < bytes && next !== 0;) {
    const overflow = file.read(next);
    done += overflow.copy(payload, done, POINTER_BYTES);
    next = overflow.readUInt32BE(0);
  }
  return { rowid, values: decodeRecord(payload) };
}

/** The first rowid and the number of rows on a leaf of a table, or null for any other page. @throws RangeError */
export function rowsOfLeaf(content: Buffer): { first: number; count: number } | null {
  const count = content.readUInt16BE(3);
  if (content.readUInt8(0) !== PageType.leafTable || count === 0) return null;
  const head = new Varints(content, content.readUInt16BE(8));
  // The length of the row comes before its rowid.
  head.next();
  return { first: head.next(), count };
}

/** Returns null if the page is not one of a B-tree. @throws system errors */
export function readBtreePage(file: PageFile, page: number): BtreePage | null {
  const content = file.read(page);
  const start = page === 1 ? FILE_HEADER_BYTES : 0;
  const type = content.readUInt8(start);
  const isLeaf = type === PageType.leafIndex || type === PageType.leafTable;
  const hasRowids = type === PageType.interiorTable || type === PageType.leafTable;
  const count = content.readUInt16BE(start + 3);
  const offsetsAt = start + (isLeaf ? 8 : 12);
  if (!(isLeaf || hasRowids || type === PageType.interiorIndex) || offsetsAt + 2 * count > PAGE_BYTES) return null;
  const offsets = Array.from({ length: count }, (_, i) => content.readUInt16BE(offsetsAt + 2 * i));
  return {
    hasRowids,
    children: isLeaf ? [] : [...offsets, start + 8].map((at) => (at + POINTER_BYTES <= PAGE_BYTES ? content.readUInt32BE(at) : 0)),
    *cells() {
      for (const at of type === PageType.interiorTable ? [] : offsets) {
        try {
          yield decodeCell(file, content, isLeaf ? at : at + POINTER_BYTES, hasRowids);
        } catch (error) {
          if (!(error instanceof RangeError)) throw error;
          yield null;
        }
      }
    },
  };
}
