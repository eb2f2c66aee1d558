/** Chunks in the node's data directory, of all tenants. */
import { existsSync } from "node:fs";
import { readdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { DataDirectory } from "../../datadir/data-directory.ts";
import type { ChunkNames } from "../chunk-names.ts";
import type { ChunkStore, ChunkStores } from "../chunk-store.ts";
import { DiskSlots } from "../disk-slots.ts";
import { DiskShare } from "./disk-share.ts";
import { LocalChunkStore } from "./local.ts";
import { OpenFiles } from "./open-files.ts";

/** In total: enough to saturate any disk. */
const SLOTS = 16;
/** For each tenant, at 4 MiB each. Other tenants' fsyncs wait behind at most these. */
const SLOTS_PER_TENANT = 4;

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

  /** One directory at a time. */
  async remove(tenant: string, stop: AbortSignal): Promise<void> {
    const chunks = this.#directory.chunks(tenant);
    const parts = existsSync(chunks) ? await readdir(chunks) : [];
    for (const part of parts) {
      if (stop.aborted) return;
      await rm(join(chunks, part), { recursive: true, force: true });
    }
  }

  close(): void {
    this.#open.close();
  }
}
