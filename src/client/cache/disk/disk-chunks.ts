/**
 * Writes and destroys a pool's chunk files. A file may have holes, and gets its trailer once it has every block. The caller reserves space
 * before a write (blockSpace), and the space is released once the file is deleted. Small chunks may share a pack (pack-format.ts).
 */

import { blockCount, type ChunkRef } from "#client/crypto/chunk-seal.ts";
import { pushAll } from "#common/arrays.ts";
import { messageOf } from "#common/message-of.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Eviction } from "../eviction/eviction.ts";
import type { ChunkIndex } from "../index/chunk-index.ts";
import { NO_PACK } from "../index/pack-members.ts";
import type { Pool } from "../pool/pool.ts";
import { bytesOnDisk } from "../pool/space.ts";
import type { ChunkFiles } from "./chunk-files.ts";
import { trailerBytes, trailerOf } from "./chunk-trailer.ts";
import { type DiskFaults, faultKind } from "./disk-faults.ts";
import { DiskError, type DiskWriter } from "./disk-writer.ts";
import { encodePackHeader, PACK_HEADER_BYTES, packedBytes } from "./pack-format.ts";

/** Blocks of a chunk that are being written. */
interface Write {
  readonly first: number;
  readonly end: number;
}

/** A whole chunk in the arena. */
export interface ChunkCells {
  readonly ref: ChunkRef;
  readonly cells: readonly number[];
}

export interface DiskChunksParts {
  readonly pool: Pool;
  readonly index: ChunkIndex;
  readonly eviction: Eviction;
  readonly files: ChunkFiles;
  readonly writer: DiskWriter;
  readonly faults: DiskFaults;
  /** Called when space was freed. */
  readonly onSpace: () => void;
}

export class DiskChunks {
  readonly #parts: DiskChunksParts;
  /** The writes in progress, by their chunk's slot. */
  readonly #writing = new Map<number, Write[]>();
  /** Space of removed chunks that is not free yet. */
  #leavingBytes = 0;
  /** Whether chunks may be packed. False once the filesystem has refused to punch a hole. */
  canPack = true;
  insertedBlocks = 0;
  evictedChunks = 0;

  constructor(parts: DiskChunksParts) {
    this.#parts = parts;
  }

  path(id: Uint8Array): string {
    return this.#parts.pool.chunkPath(id.toHex());
  }

  /** The disk space of these blocks. The last block includes the trailer. */
  blockSpace(chunkBytes: number, first: number, count: number): number {
    if (first + count < blockCount(chunkBytes)) return count * BLOCK_BYTES;
    return bytesOnDisk(chunkBytes + trailerBytes(this.#parts.writer.protection, chunkBytes)) - first * BLOCK_BYTES;
  }

  /** Whether the block is stored or being written. @param slot -1 if the chunk is not in the index */
  isTaken(slot: number, block: number): boolean {
    if (slot < 0) return false;
    if (this.#parts.index.pack(slot) !== NO_PACK) return true;
    const writes = this.#writing.get(slot);
    if (writes?.some(({ first, end }) => first <= block && block < end) === true) return true;
    return this.#parts.index.hasBlocks(slot, block, 1);
  }

  /**
   * Writes blocks that are not taken, into reserved space. They are stored when it resolves, unless the chunk was removed meanwhile.
   * @param pinned exempts the chunk from eviction
   * @throws DiskError, after counting it and removing the chunk
   */
  async write(ref: ChunkRef, first: number, cells: readonly number[], pinned: boolean): Promise<void> {
    const { index, pool, faults } = this.#parts;
    let slot = index.find(ref.id);
    const create = slot < 0;
    if (create) slot = index.add(ref.id, ref.bytes);
    if (pinned) index.setPinned(slot, true);
    index.hold(slot);
    const write = { first, end: first + cells.length };
    const writes = this.#writing.get(slot) ?? [];
    writes.push(write);
    this.#writing.set(slot, writes);
    try {
      await this.#writeBlocks(slot, ref, first, cells, create);
    } catch (error) {
      // A removed chunk's file is gone too, so that error is no fault.
      if (!index.isRemoved(slot)) {
        faults.onWrite(faultKind(error), `${this.path(ref.id)}: ${messageOf(error)}`);
        this.remove(slot);
      }
      throw error;
    } finally {
      // A failed write may be partly on the disk. Its space is released with the chunk's.
      pool.space.settle(this.blockSpace(ref.bytes, first, cells.length));
      writes.splice(writes.indexOf(write), 1);
      if (writes.length === 0) this.#writing.delete(slot);
      index.release(slot);
    }
  }

  async #writeBlocks(slot: number, ref: ChunkRef, first: number, cells: readonly number[], create: boolean): Promise<void> {
    const { index, writer } = this.#parts;
    const { id, bytes } = ref;
    const path = this.path(id);
    const sums = await writer.write({ path, id, create, chunkBytes: bytes, firstBlock: first, cells });
    if (index.isRemoved(slot)) return;
    index.setBlocks(slot, first, sums);
    this.insertedBlocks += cells.length;
    if (cells.length < blockCount(bytes) && index.isComplete(slot)) {
      const trailer = trailerOf(writer.protection, id, bytes, index.sums(slot, 0, blockCount(bytes)));
      await writer.writeTrailer({ path, chunkBytes: bytes, trailer });
    }
  }

  /**
   * Like write, for whole chunks that are not in the index, into one pack. PACK_HEADER_BYTES must be reserved too.
   * @returns false if it failed
   */
  async writePack(chunks: readonly ChunkCells[], pinned: boolean): Promise<boolean> {
    const { index, pool, writer, faults } = this.#parts;
    const pack = index.newPackNumber();
    const slots: number[] = [];
    const refs: ChunkRef[] = [];
    const allCells: number[] = [];
    let packBytes = PACK_HEADER_BYTES;
    for (const { ref, cells } of chunks) {
      // Two files with the same content.
      if (index.find(ref.id) >= 0) {
        pool.space.cancelInBackground(packedBytes(writer.protection, ref.bytes));
        continue;
      }
      const slot = index.add(ref.id, ref.bytes);
      index.setPack(slot, pack, packBytes);
      if (pinned) index.setPinned(slot, true);
      index.hold(slot);
      packBytes += packedBytes(writer.protection, ref.bytes);
      slots.push(slot);
      refs.push(ref);
      pushAll(allCells, cells);
    }
    const path = pool.packPath(pack);
    try {
      const allSums = await writer.writePack({ path, header: encodePackHeader(refs), cells: allCells });
      let at = 0;
      for (const slot of slots) {
        const sums = allSums.slice(at, at + index.blockCount(slot) * index.sumWords);
        at += sums.length;
        if (index.isRemoved(slot)) continue;
        index.setBlocks(slot, 0, sums);
        this.insertedBlocks += index.blockCount(slot);
      }
      return true;
    } catch (error) {
      if (error instanceof DiskError && error.code === "EOPNOTSUPP") this.canPack = false;
      else faults.onWrite(faultKind(error), `${path}: ${messageOf(error)}`);
      void this.removePack(pack);
      return false;
    } finally {
      pool.space.settle(packBytes);
      for (const slot of slots) index.release(slot);
    }
  }

  /** Removes a chunk from the index and destroys its data. Resolves when its space is free, or when that has failed. */
  async remove(slot: number): Promise<void> {
    const { index, files, writer, pool } = this.#parts;
    const pack = index.pack(slot);
    if (pack !== NO_PACK) {
      if (index.packMembers(pack).length === 1) return await this.removePack(pack);
      const part = { path: pool.packPath(pack), offset: index.offset(slot), bytes: packedBytes(writer.protection, index.bytes(slot)) };
      index.remove(slot);
      return await this.#free(part.path, part.bytes, writer.erase(part));
    }
    const path = this.path(index.id(slot));
    let bytes = 0;
    for (let block = 0; block < index.blockCount(slot); block++) {
      if (this.isTaken(slot, block)) bytes += this.blockSpace(index.bytes(slot), block, 1);
    }
    index.remove(slot);
    files.drop(slot);
    await this.#free(path, bytes, writer.destroy(path));
  }

  /** Like remove, for all chunks of a pack. */
  async removePack(pack: number): Promise<void> {
    const { index, files, writer, pool } = this.#parts;
    const slots = index.packMembers(pack);
    if (slots.length === 0) return;
    const bytes = slots.reduce((sum, slot) => sum + packedBytes(writer.protection, index.bytes(slot)), PACK_HEADER_BYTES);
    for (const slot of slots) index.remove(slot);
    const path = pool.packPath(pack);
    files.drop(path);
    await this.#free(path, bytes, writer.destroy(path));
  }

  async #free(path: string, bytes: number, destroyed: Promise<void>): Promise<void> {
    const { pool, faults } = this.#parts;
    this.#leavingBytes += bytes;
    try {
      await destroyed;
      pool.space.releaseInBackground(bytes);
    } catch (error) {
      // The data is still on the disk, so its space stays reserved.
      faults.onWrite(faultKind(error), `${path}: ${messageOf(error)}`);
    } finally {
      this.#leavingBytes -= bytes;
      this.#parts.onSpace();
    }
  }

  /** Evicts chunks until `bytes` are being freed (see remove). Returns false if too little is evictable. */
  evict(bytes: number): boolean {
    const { eviction } = this.#parts;
    while (this.#leavingBytes < bytes) {
      const victim = eviction.victim();
      if (victim < 0) return false;
      this.evictedChunks++;
      void this.remove(victim);
    }
    return true;
  }

  /** Whether space is being freed. */
  get isEvicting(): boolean {
    return this.#leavingBytes > 0;
  }
}
