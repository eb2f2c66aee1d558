/**
 * The plaintext of a region record, which maps the region's bytes to chunks and inline data.
 *
 *     version u32 = 2, chunks u32, extents u32, inline bytes u32, generation f64,
 *     chunks x {id 32 bytes, epoch u32, plaintext bytes u32},
 *     extents x {start u32, length u32, chunk index u32 (0xffffffff: inline), offset u32},
 *     inline bytes
 *
 * Patches of the same form may follow (../shard/record-appends.ts). Each overlays the earlier ones, and the last has the record's
 * generation.
 */
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { CHUNK_ID_BYTES, CHUNK_MAX_BYTES, RECORD_CHUNKS_MAX } from "#common/protocol/limits.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import { ExtentMap } from "./extent-map.ts";
import { RecordFormatError } from "./inode-record.ts";

const REGION_VERSION = 2;
const GENERATION_AT = 16;
const REGION_HEADER_BYTES = 24;
const CHUNK_ENTRY_BYTES = CHUNK_ID_BYTES + 8;
const EXTENT_ENTRY_BYTES = 16;
const INLINE_INDEX = 0xffffffff;

/** Where the data begins in a record that has one inline extent. */
export const WHOLE_FILE_AT = REGION_HEADER_BYTES + EXTENT_ENTRY_BYTES;
const generationField = new DataView(new ArrayBuffer(8));

/** Content stored in a chunk. */
export interface ChunkSource {
  readonly kind: "chunk";
  readonly ref: ChunkRef;
  /** The id as a latin1 string, for use as a map key. */
  readonly key: string;
}

/** Content stored in the region record itself. */
export interface InlineSource {
  readonly kind: "inline";
  readonly data: Uint8Array;
}

export type StoredSource = ChunkSource | InlineSource;

export type StoredMap = ExtentMap<StoredSource>;

export function chunkSource(ref: ChunkRef): ChunkSource {
  return { kind: "chunk", ref, key: byteText(ref.id) };
}

/** The total size of the inline extents. */
export function inlineBytes(map: StoredMap): number {
  let sum = 0;
  for (const extent of map.extents) if (extent.source.kind === "inline") sum += extent.end - extent.start;
  return sum;
}

/** Encodes a region that is written with this generation of its file; returns its plaintext and the ids of the chunks that it refers to. */
export function encodeRegion(map: StoredMap, generation: number): { plaintext: Uint8Array; chunks: Uint8Array[] } {
  const indexes = new Map<string, number>();
  const refs: ChunkRef[] = [];
  for (const { source } of map.extents) {
    if (source.kind !== "chunk" || indexes.has(source.key)) continue;
    indexes.set(source.key, refs.length);
    refs.push(source.ref);
  }
  if (refs.length > RECORD_CHUNKS_MAX) throw new RangeError(`region: expected at most ${RECORD_CHUNKS_MAX} chunks, got ${refs.length}`);
  const inline = inlineBytes(map);
  const chunksAt = REGION_HEADER_BYTES;
  const extentsAt = chunksAt + refs.length * CHUNK_ENTRY_BYTES;
  const inlineAt = extentsAt + map.extents.length * EXTENT_ENTRY_BYTES;
  const bytes = Buffer.allocUnsafe(inlineAt + inline);
  bytes.writeUInt32LE(REGION_VERSION, 0);
  bytes.writeUInt32LE(refs.length, 4);
  bytes.writeUInt32LE(map.extents.length, 8);
  bytes.writeUInt32LE(inline, 12);
  bytes.writeDoubleLE(generation, 16);
  refs.forEach((ref, i) => {
    const at = chunksAt + i * CHUNK_ENTRY_BYTES;
    bytes.set(ref.id, at);
    bytes.writeUInt32LE(ref.epoch, at + CHUNK_ID_BYTES);
    bytes.writeUInt32LE(ref.bytes, at + CHUNK_ID_BYTES + 4);
  });
  let inlineUsed = 0;
  let at = extentsAt;
  for (const { start, end, source, offset } of map.extents) {
    bytes.writeUInt32LE(start, at);
    bytes.writeUInt32LE(end - start, at + 4);
    if (source.kind === "chunk") {
      bytes.writeUInt32LE(indexes.get(source.key) as number, at + 8);
      bytes.writeUInt32LE(offset, at + 12);
    } else {
      bytes.writeUInt32LE(INLINE_INDEX, at + 8);
      bytes.writeUInt32LE(inlineUsed, at + 12);
      bytes.set(source.data.subarray(offset, offset + (end - start)), inlineAt + inlineUsed);
      inlineUsed += end - start;
    }
    at += EXTENT_ENTRY_BYTES;
  }
  return { plaintext: bytes, chunks: refs.map((ref) => ref.id) };
}

/** Decodes a region record of `namespace` with its patches. Inline extents may be views of `plaintext`. Throws RecordFormatError. */
export function decodeRegion(plaintext: Uint8Array, namespace: string): { map: StoredMap; generation: number } {
  let { map, generation, length } = decodeFirst(plaintext, namespace);
  if (length === plaintext.length) return { map, generation };
  while (length < plaintext.length) {
    const patch = decodeFirst(plaintext.subarray(length), namespace);
    if (inlineBytes(patch.map) !== patch.map.coveredBytes) throw new RecordFormatError("region: a patch refers to a chunk");
    map.overlay(patch.map);
    generation = patch.generation;
    length += patch.length;
  }
  // Re-encoding merges adjacent inline bytes, so that a log is one extent instead of one per line.
  return decodeRegion(encodeRegion(map, generation).plaintext, namespace);
}

/** The generation of a record that is nothing but the `size` bytes of a file, inline from WHOLE_FILE_AT on. null: it has another form. */
export function wholeFileGeneration(plaintext: Uint8Array, size: Offset): number | null {
  if (size === 0 || plaintext.length - WHOLE_FILE_AT !== size) return null;
  const u32 = (at: number): number => u32At(plaintext, at);
  const hasOneExtent = u32(0) === REGION_VERSION && u32(4) === 0 && u32(8) === 1 && u32(12) === size;
  const at = REGION_HEADER_BYTES;
  const isWhole = u32(at) === 0 && u32(at + 4) === size && u32(at + 8) === INLINE_INDEX && u32(at + 12) === 0;
  return hasOneExtent && isWhole ? generationOf(plaintext) : null;
}

/** The region or patch that `plaintext` begins with, and its length in bytes. */
function decodeFirst(bytes: Uint8Array, namespace: string): { map: StoredMap; generation: number; length: number } {
  if (bytes.length < REGION_HEADER_BYTES || u32At(bytes, 0) !== REGION_VERSION) throw new RecordFormatError("region: unknown version");
  const chunkCount = u32At(bytes, 4);
  const extentCount = u32At(bytes, 8);
  const inline = u32At(bytes, 12);
  const extentsAt = REGION_HEADER_BYTES + chunkCount * CHUNK_ENTRY_BYTES;
  const inlineAt = extentsAt + extentCount * EXTENT_ENTRY_BYTES;
  if (inlineAt + inline > bytes.length) throw new RecordFormatError(`region: expected ${inlineAt + inline} bytes, got ${bytes.length}`);
  const sources: ChunkSource[] = [];
  for (let i = 0; i < chunkCount; i++) {
    const at = REGION_HEADER_BYTES + i * CHUNK_ENTRY_BYTES;
    const chunkBytes = u32At(bytes, at + CHUNK_ID_BYTES + 4);
    if (chunkBytes === 0 || chunkBytes > CHUNK_MAX_BYTES) throw new RecordFormatError(`region: chunk of ${chunkBytes} bytes`);
    const id = new Uint8Array(CHUNK_ID_BYTES);
    for (let byte = 0; byte < CHUNK_ID_BYTES; byte++) id[byte] = bytes[at + byte] as number;
    sources.push(chunkSource({ id, epoch: u32At(bytes, at + CHUNK_ID_BYTES), bytes: chunkBytes, namespace }));
  }
  const inlineSource: InlineSource | undefined =
    inline === 0 ? undefined : { kind: "inline", data: bytes.subarray(inlineAt, inlineAt + inline) };
  const map: StoredMap = new ExtentMap();
  for (let i = 0; i < extentCount; i++) {
    const at = extentsAt + i * EXTENT_ENTRY_BYTES;
    const start = u32At(bytes, at);
    const length = u32At(bytes, at + 4);
    const index = u32At(bytes, at + 8);
    const offset = u32At(bytes, at + 12);
    const source = index === INLINE_INDEX ? inlineSource : sources[index];
    const limit = index === INLINE_INDEX ? inline : (sources[index]?.ref.bytes ?? 0);
    if (source === undefined || length === 0 || start < map.end || start + length > REGION_BYTES || offset + length > limit) {
      throw new RecordFormatError(`region: extent ${i} is out of order or out of bounds`);
    }
    map.set(start, start + length, source, offset);
  }
  return { map, generation: generationOf(bytes), length: inlineAt + inline };
}

/**
 * This function and generationOf() read single bytes. A view of a small array would first move it out of the JavaScript heap, which takes
 * longer than decoding.
 */
function u32At(bytes: Uint8Array, at: number): number {
  const low = (bytes[at] as number) | ((bytes[at + 1] as number) << 8);
  return (low | ((bytes[at + 2] as number) << 16) | ((bytes[at + 3] as number) << 24)) >>> 0;
}

function generationOf(bytes: Uint8Array): number {
  generationField.setUint32(0, u32At(bytes, GENERATION_AT), true);
  generationField.setUint32(4, u32At(bytes, GENERATION_AT + 4), true);
  return generationField.getFloat64(0, true);
}
