/**
 * Tells the directory of a tenant's chunks from the mountpoint that its disk leaves behind. A chunk that went into the mountpoint would be
 * hidden once the disk is back, and one that is not found there is not lost.
 *
 * Chunks that are found on a filesystem of their own get a mark there, which is then required. Other layouts get none, so a copy that
 * stayed below a new mountpoint has none either. The mark is an empty directory, because scripts take each file there for a chunk.
 */

import { existsSync, lstatSync, mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { discard } from "#common/discard.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { SharedDirectory } from "../shared-directory.ts";
import { RECORDS } from "../store-records.ts";
import { listFiles } from "./list-files.ts";

const PART_NAME = /^[0-9a-f]{2}$/;

export class ChunkDisk {
  readonly #root: string;
  readonly #shared: SharedDirectory | null;
  readonly #mark: string;
  /** An empty file outside the tenant's directory, which says that the mark was created. */
  readonly #record: string;
  /** A single node creates the chunk directories before this directory. It is null in a cluster, where another node may be creating them. */
  readonly #namespaces: string | null;
  #needsMark: boolean;

  constructor(directory: DataDirectory, tenant: string, shared: SharedDirectory | null = null) {
    this.#root = directory.chunks(tenant);
    this.#shared = shared;
    this.#mark = join(this.#root, `tenant-${tenant}`);
    this.#record =
      directory.sharedChunks === null ? join(directory.chunkDisks, tenant) : join(directory.sharedChunks, RECORDS, `disk-${tenant}`);
    this.#namespaces = directory.sharedChunks === null ? join(directory.tenants, tenant, "namespaces") : null;
    this.#needsMark = existsSync(this.#record);
  }

  get isShared(): boolean {
    return this.#shared !== null;
  }

  /** The error while the tenant's own disk is missing, or null. */
  get ownAbsence(): NodeError | null {
    return this.#needsMark && !existsSync(this.#mark) ? this.#missing() : null;
  }

  /** The error while the cluster's shared directory or the tenant's own disk is missing, or null. */
  get absence(): NodeError | null {
    return this.#shared?.absence ?? this.ownAbsence;
  }

  /** @throws NodeError "io" */
  require(): void {
    const { absence } = this;
    if (absence !== null) throw absence;
  }

  /** Call before any directory is created. It also notices a disk that has no mark yet. @throws NodeError "io"; the system's errors */
  admit(): void {
    this.require();
    if (existsSync(this.#mark) || lstatSync(this.#root, { throwIfNoEntry: false }) === undefined) return;
    const isUsed = this.#namespaces !== null && existsSync(this.#namespaces);
    if (!existsSync(this.#root) || (isUsed && this.#parts().length === 0)) throw this.#missing();
  }

  /**
   * Refuses a link to empty chunk directories if `refersToChunks` says that the tenant has chunks. Releases up to 0.10.0 have created such
   * directories in the mountpoint at each start without the disk. @throws NodeError; the system's errors
   */
  async requireChunks(refersToChunks: () => Promise<boolean>): Promise<void> {
    this.admit();
    if (existsSync(this.#mark) || lstatSync(this.#root, { throwIfNoEntry: false })?.isSymbolicLink() !== true) return;
    for (const part of this.#parts()) for await (const names of listFiles(join(this.#root, part))) if (names.length > 0) return;
    if (await refersToChunks()) throw this.#missing();
  }

  /** Marks chunks that are on a filesystem of their own. A full or read-only disk must still serve, and gets its mark at a later start. */
  mark(): void {
    if (this.#needsMark) return;
    try {
      for (const directory of [this.#mark, dirname(this.#record)]) {
        mkdirSync(directory, { recursive: true, mode: 0o700 });
        syncPath(dirname(directory));
      }
      writeFileSync(this.#record, "", { mode: 0o600 });
      this.#needsMark = true;
      syncPath(dirname(this.#record));
    } catch (error) {
      discard(error);
    }
  }

  /** Call before the mark is deleted with the chunks. @throws the system's errors */
  forget(): void {
    rmSync(this.#record, { force: true });
  }

  #parts(): string[] {
    return readdirSync(this.#root).filter((name) => PART_NAME.test(name));
  }

  #missing(): NodeError {
    const remedy = `mount their disk, or if they are permanently lost, create the directory ${this.#mark}`;
    return new NodeError("io", `${this.#root}: the chunks are not there; ${remedy}`);
  }
}
