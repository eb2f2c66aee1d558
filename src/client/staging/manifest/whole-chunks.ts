/**
 * The table of a manifest that names the chunk of each file that is one small chunk, such as a picture. A read then finds its place with
 * one query, and decrypts no record. The table is only a shortcut: a file without a valid row is read through its records.
 */
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { Offset } from "#client/fs/posix/vfs.ts";
import type { StoredMap } from "#client/fs/records/composition.ts";
import { DISK_RANGE_MAX_BYTES } from "#common/process/disk-range.ts";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { type Place, tagOf } from "./chunk-places.ts";
import type { Tables } from "./tables.ts";

/** Release 0.4.0 has the same version of manifests without this table, and ignores it. */
export const WHOLE_CHUNKS_SCHEMA =
  "CREATE TABLE whole (ino INTEGER PRIMARY KEY, inodeVersion INTEGER NOT NULL, size INTEGER NOT NULL, tag INTEGER NOT NULL, id BLOB NOT NULL, crc INTEGER NOT NULL);";

/** Without the plus sign, this join takes four times as long. */
const FIND_PLACE =
  "SELECT file, offset, version, id, crcs, inodeVersion, size, tag, crc FROM whole JOIN place USING (tag, id) WHERE ino = +?";

/** The required part of InodeRow. */
interface Row {
  readonly ino: number;
  readonly version: number;
  readonly bytes: number;
}

type WholePlace = Pick<Place, "file" | "version" | "offset" | "id" | "crcs"> & { readonly size: number };

/** The chunk that holds exactly the `size` bytes of a small file with this first region. */
export function wholeChunkOf(size: Offset, { extents: [extent] }: StoredMap): ChunkRef | null {
  if (size > DISK_RANGE_MAX_BYTES || extent?.source.kind !== "chunk") return null;
  const { ref } = extent.source;
  return extent.start === 0 && extent.offset === 0 && extent.end === size && ref.bytes === size ? ref : null;
}

export class WholeChunks {
  readonly #tables: Tables;
  /** A dataset of tiny or large files then costs no query. */
  #hasRows: boolean | undefined;

  constructor(tables: Tables) {
    this.#tables = tables;
  }

  /** Only for a complete manifest. The file may have changed since it was staged. */
  placeOf(ino: number): WholePlace | null {
    this.#hasRows ??= this.#tables.get("SELECT 1 FROM whole") !== null;
    const found = this.#hasRows ? this.#tables.get<WholePlace & { inodeVersion: number; tag: number; crc: number }>(FIND_PLACE, ino) : null;
    if (found === null || found.crc !== checksum({ ino, version: found.inodeVersion, bytes: found.size }, found.tag)) return null;
    // SQLite does not check its pages. The block checksums reject any other corruption of the place.
    if (!(found.id instanceof Uint8Array) || found.id.length !== CHUNK_ID_BYTES) return null;
    return found.crcs instanceof Uint8Array && Number.isSafeInteger(found.offset) && found.offset >= 0 ? found : null;
  }

  idOf(row: Row): Uint8Array | null {
    const found = this.#tables.get<{ id: unknown; crc: number }>("SELECT id, crc FROM whole WHERE ino = ?", row.ino);
    return found?.id instanceof Uint8Array && found.crc === checksum(row, tagOf(found.id)) ? found.id : null;
  }

  put(row: Row, id: Uint8Array): void {
    const tag = tagOf(id);
    this.#tables.run(
      "INSERT OR REPLACE INTO whole VALUES (?, ?, ?, ?, ?, ?)",
      row.ino,
      row.version,
      row.bytes,
      tag,
      id,
      checksum(row, tag),
    );
  }

  delete(ino: number): void {
    this.#tables.run("DELETE FROM whole WHERE ino = ?", ino);
  }
}

const numbers = new Float64Array(4);

/** Binds a row to one version of its inode. */
function checksum({ ino, version, bytes }: Row, tag: number): number {
  numbers[0] = ino;
  numbers[1] = version;
  numbers[2] = bytes;
  numbers[3] = tag;
  return Bun.hash.crc32(numbers);
}
