/** Chunks in the node's data directory, of all tenants. */
import { existsSync } from "node:fs";
import { readdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { batchesOf } from "../../../batches.ts";
import type { DataDirectory } from "../../datadir/data-directory.ts";
import type { ChunkNames } from "../chunk-names.ts";
import type { ChunkStore, ChunkStores } from "../chunk-store.ts";
import { DiskSlots } from "../disk-slots.ts";
import { DiskShare } from "./disk-share.ts";
import { listFiles } from "./list-files.ts";
import { LocalChunkStore } from "./local.ts";
import { OpenFiles } from "./open-files.ts";

/** In total: enough to saturate any disk. */
const SLOTS = 16;
/** For each tenant, at 4 MiB each. Other tenants' fsyncs wait behind at most these. */
const SLOTS_PER_TENANT = 4;

/** They share a thread pool and a disk with other tenants' fsyncs. */
const UNLINKS_AT_ONCE = 4;

const remove = (path: string): Promise<void> => rm(path, { recursive: true, force: true });

export class LocalChunkStores implements ChunkStores {
  readonly #directory: DataDirectory;
  readonly #open: OpenFiles;
  readonly #slots = new DiskSlots(SLOTS, SLOTS_PER_TENANT);
  /** Separate slots for large writes, whose pauses must not delay reads and small writes. */
  readonly #largeSlots = new DiskSlots(SLOTS, SLOTS_PER_TENANT);
  readonly #disk: DiskShare;
  readonly #promised = { bytes: 0 };

  constructor(directory: DataDirectory, openFilesMax?: number, disk = new DiskShare()) {
    this.#disk = disk;
    this.#directory = directory;
    this.#open = new OpenFiles(openFilesMax);
  }

  of(tenant: string, names?: ChunkNames): ChunkStore {
    return new LocalChunkStore(this.#directory.chunks(tenant), this.#directory.aside(tenant), {
      open: this.#open,
      slots: this.#slots.tenant(() => false),
      largeSlots: this.#largeSlots.tenant(() => false),
      disk: this.#disk.tenant(tenant),
      promised: this.#promised,
      names,
    });
  }

  async remove(tenant: string, stop: AbortSignal): Promise<void> {
    const chunks = this.#directory.chunks(tenant);
    const parts = existsSync(chunks) ? await readdir(chunks, { withFileTypes: true }) : [];
    for (const part of parts) {
      const directory = join(chunks, part.name);
      for await (const names of part.isDirectory() ? listFiles(directory) : []) {
        if (stop.aborted) return;
        for (const batch of batchesOf(names, UNLINKS_AT_ONCE)) await Promise.all(batch.map((name) => remove(join(directory, name))));
      }
      await remove(directory);
    }
  }

  close(): void {
    this.#open.close();
  }
}
