/**
 * Tells a cluster's shared directory from whatever is at its path after an unmount. A chunk that went into the mountpoint would be lost to
 * the other nodes, and one that is not found there is not lost.
 *
 * The mark _kiseki/cluster-NAME is checked before and after each upload.
 */

import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { syncPath } from "#common/process/replace-file.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { directoryPlace } from "./nesting/place.ts";
import { requireFreeForStore } from "./nesting/rules.ts";
import { RECORDS } from "./store-records.ts";

export class SharedDirectory {
  readonly path: string;
  /** The mark is a file named after the cluster. It is empty, so it needs no space, and checking it needs only cached attributes. */
  readonly #mark: string;

  constructor(path: string, cluster: string) {
    this.path = path;
    this.#mark = join(path, RECORDS, `cluster-${cluster}`);
  }

  /** The cluster's shared directory, or null if the chunks are elsewhere. */
  static of({ sharedChunks, pki }: DataDirectory): SharedDirectory | null {
    return sharedChunks === null ? null : new SharedDirectory(sharedChunks, readFileSync(join(pki, "cluster"), "utf8").trim());
  }

  get isMarked(): boolean {
    return existsSync(this.#mark);
  }

  /** Call before the directory is created or first used. @throws CommandError if it lies in a backup or in another store */
  async requireFree(): Promise<void> {
    if (!existsSync(dirname(this.#mark))) await requireFreeForStore(directoryPlace(this.path));
  }

  /** Marks the directory. Call it only in a starting node that has found the directory to be its own. @throws the system's errors */
  mark(): void {
    if (this.isMarked) return;
    mkdirSync(dirname(this.#mark), { recursive: true, mode: 0o700 });
    writeFileSync(this.#mark, "", { mode: 0o600, flush: true });
    for (const directory of [dirname(this.#mark), this.path]) syncPath(directory);
  }

  /** The error for a missing shared directory, or null while it is mounted. */
  get absence(): NodeError | null {
    return this.isMarked ? null : new NodeError("io", `${this.path}: the chunks are not there; mount the cluster's shared directory`);
  }

  /** @throws NodeError "io" */
  require(): void {
    const { absence } = this;
    if (absence !== null) throw absence;
  }
}
