/** Adopts the chunk files and packs that another process left in a pool. Incomplete and corrupt ones are destroyed. */
import { lstatSync } from "node:fs";
import { constants, open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { CHUNK_ID_BYTES, CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { ChunkIndex } from "../index/chunk-index.ts";
import type { Pool } from "../pool/pool.ts";
import { chunkBytesOf } from "./chunk-trailer.ts";
import type { DiskWriter } from "./disk-writer.ts";
import { decodePackHeader, PACK_HEADER_BYTES } from "./pack-format.ts";

const NAME = /^[0-9a-f]{64}$/;
const PACK_NAME = /^([1-9]\d*)\.pack$/;
const STAT_BLOCK_BYTES = 512;

export interface Adoption {
  /** Files destroyed as incomplete or corrupt. */
  readonly refused: number;
}

/** Reads and verifies every file. @throws DiskError or a system error. Chunks adopted until then stay. */
export async function adoptChunks(pool: Pool, index: ChunkIndex, writer: DiskWriter): Promise<Adoption> {
  let refused = 0;
  const root = pool.chunksPath;
  for (const directory of (await readdir(root)).sort()) {
    for (const name of await readdir(join(root, directory))) {
      const path = join(root, directory, name);
      const pack = Number(PACK_NAME.exec(name)?.[1]);
      const adopted = path === pool.packPath(pack) ? adoptPack(path, pack, index, writer) : adoptChunk(path, name, index, writer);
      if (await adopted) continue;
      refused++;
      const { blocks } = lstatSync(path);
      await writer.destroy(path);
      pool.space.release(blocks * STAT_BLOCK_BYTES);
    }
  }
  return { refused };
}

async function adoptChunk(path: string, name: string, index: ChunkIndex, writer: DiskWriter): Promise<boolean> {
  const stat = lstatSync(path);
  if (!NAME.test(name) || !stat.isFile()) return false;
  const bytes = await chunkBytesOf(writer.protection, path, stat.size).catch(() => 0);
  if (bytes < 1 || bytes > CHUNK_MAX_BYTES) return false;
  const id = Uint8Array.fromHex(name);
  if (id.length !== CHUNK_ID_BYTES || index.find(id) >= 0) return false;
  const sums = await writer.verify({ path, offset: 0, id, chunkBytes: bytes }).catch(() => null);
  if (sums === null) return false;
  const slot = index.add(id, bytes);
  index.setBlocks(slot, 0, sums);
  return true;
}

/** Adopts all chunks of a pack that were not evicted, or none. */
async function adoptPack(path: string, pack: number, index: ChunkIndex, writer: DiskWriter): Promise<boolean> {
  if (!lstatSync(path).isFile()) return false;
  try {
    await using file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW);
    const { buffer: header } = await file.read(Buffer.alloc(PACK_HEADER_BYTES), 0, PACK_HEADER_BYTES, 0);
    for (const { id, bytes, offset } of decodePackHeader(writer.protection, header)) {
      const sums = await writer.verify({ path, offset, id, chunkBytes: bytes });
      if (sums.length === 0) continue;
      const slot = index.add(id, bytes);
      index.setPack(slot, pack, offset);
      index.setBlocks(slot, 0, sums);
    }
  } catch {
    for (const slot of index.packMembers(pack)) index.remove(slot);
  }
  return index.packMembers(pack).length > 0;
}
