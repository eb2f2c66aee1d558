/** Adopts the chunk files that another process left in a pool. Incomplete and corrupt ones are destroyed. */
import { lstatSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { CHUNK_ID_BYTES, CHUNK_MAX_BYTES } from "../../protocol/limits.ts";
import type { ChunkIndex } from "../index/chunk-index.ts";
import type { Pool } from "../pool/pool.ts";
import { chunkBytesOf } from "./chunk-trailer.ts";
import type { DiskWriter } from "./disk-writer.ts";

const NAME = /^[0-9a-f]{64}$/;
const STAT_BLOCK_BYTES = 512;

export interface Adoption {
  readonly chunks: number;
  /** Files destroyed as incomplete or corrupt. */
  readonly refused: number;
}

/** Reads and verifies every file. @throws DiskError or a system error. Chunks adopted until then stay. */
export async function adoptChunks(pool: Pool, index: ChunkIndex, writer: DiskWriter): Promise<Adoption> {
  let chunks = 0;
  let refused = 0;
  const root = pool.chunksPath;
  for (const directory of (await readdir(root)).sort()) {
    for (const name of await readdir(join(root, directory))) {
      const path = join(root, directory, name);
      if (await adoptChunk(path, name, index, writer)) {
        chunks++;
        continue;
      }
      refused++;
      const { blocks } = lstatSync(path);
      await writer.destroy(path);
      pool.space.release(blocks * STAT_BLOCK_BYTES);
    }
  }
  return { chunks, refused };
}

async function adoptChunk(path: string, name: string, index: ChunkIndex, writer: DiskWriter): Promise<boolean> {
  const stat = lstatSync(path);
  if (!NAME.test(name) || !stat.isFile()) return false;
  const bytes = await chunkBytesOf(path, stat.size).catch(() => 0);
  if (bytes < 1 || bytes > CHUNK_MAX_BYTES) return false;
  const id = Uint8Array.fromHex(name);
  if (id.length !== CHUNK_ID_BYTES || index.find(id) >= 0) return false;
  const crcs = await writer.verify({ path, id, chunkBytes: bytes }).catch(() => null);
  if (crcs === null) return false;
  const slot = index.add(id, bytes);
  index.setBlocks(slot, 0, crcs);
  return true;
}
