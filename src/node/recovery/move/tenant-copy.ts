/** Copies one tenant's chunks into a store, and reads each copy back. */
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { type ChunkNames, parseChunkName } from "#node/chunks/chunk-names.ts";
import type { NamedObject } from "#node/chunks/objects/object-directory.ts";
import { trailerFits } from "#node/chunks/trailer.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import type { ReadChunk } from "../backup/copy-chunks.ts";
import type { CopyJournal } from "./copy-journal.ts";
import type { RawChunks } from "./raw-store.ts";

/** Each takes three round trips, and up to 12 MiB. */
const CHUNKS_AT_ONCE = 32;

export interface NamedChunks {
  readonly chunks: RawChunks;
  readonly names: Pick<ChunkNames, "of">;
}

export type Fault = "is missing" | "fails its checksum";

export interface CopyEvents {
  /** `bytes` were written for it. */
  readonly onChunk: (bytes: number) => void;
  /** Neither store has the chunk intact. */
  readonly onFault: (id: Uint8Array, fault: Fault) => MaybePromise<void>;
}

/** Omits objects with former names. */
export async function* listChunks({ chunks, names }: NamedChunks, stop: AbortSignal): AsyncGenerator<[Uint8Array, NamedObject]> {
  for await (const object of chunks.list()) {
    stop.throwIfAborted();
    const id = parseChunkName(object.name)?.id;
    if (id !== undefined && names.of(id) === object.name) yield [Uint8Array.fromHex(id), object];
  }
}

/** Calls throw the stores' errors, and the reason of `stop`. */
export class TenantCopy implements Disposable {
  hasNewCopies = false;
  readonly #tenant: string;
  readonly #to: NamedChunks;
  readonly #journal: CopyJournal;
  readonly #stop: AbortSignal;
  readonly #verified = new ChunkIdSet();
  /** The other chunks that the target has. */
  readonly #unverified = new ChunkIdSet();

  constructor(tenant: string, to: NamedChunks, journal: CopyJournal, stop: AbortSignal) {
    this.#tenant = tenant;
    this.#to = to;
    this.#journal = journal;
    this.#stop = stop;
  }

  /** Lists the target. Call it first. A call after `copy` lets later runs notice any change of the new copies. */
  async survey(): Promise<void> {
    for await (const [id, object] of listChunks(this.#to, this.#stop))
      (this.#journal.vouchesFor(this.#tenant, object) ? this.#verified : this.#unverified).add(id);
  }

  /** The chunks in the target. */
  get size(): number {
    return this.#verified.size + this.#unverified.size;
  }

  async copy(ids: Iterable<Uint8Array>, from: ReadChunk, events: CopyEvents): Promise<void> {
    await forEachConcurrently(ids, CHUNKS_AT_ONCE, async (id) => {
      this.#stop.throwIfAborted();
      const result = this.#verified.has(id) ? 0 : await this.#copyOne(id, from);
      if (typeof result === "string") await events.onFault(id, result);
      events.onChunk(typeof result === "string" ? 0 : result);
    });
  }

  /** @returns the bytes written */
  async #copyOne(id: Uint8Array, from: ReadChunk): Promise<number | Fault> {
    const { chunks, names } = this.#to;
    const name = names.of(id.toHex());
    const [original, there] = await Promise.all([from(id.toHex()), this.#unverified.has(id) ? chunks.get(name) : null]);
    const intact = [original, there].find((stored) => stored !== null && trailerFits(stored)) ?? null;
    if (intact === null) return original === null ? "is missing" : "fails its checksum";
    const isSame = (stored: Uint8Array | null): boolean => stored !== null && Buffer.compare(stored, intact) === 0;
    const wasThere = isSame(there);
    if (!wasThere) {
      await chunks.put(name, intact);
      if (!isSame(await chunks.get(name)))
        throw new Error(`tenant ${this.#tenant}: the new store does not return chunk ${name} as it was written; check it, and try again`);
    }
    this.#journal.add(this.#tenant, name, intact.length);
    this.hasNewCopies = true;
    this.#unverified.delete(id);
    this.#verified.add(id);
    return wasThere ? 0 : intact.length;
  }

  [Symbol.dispose](): void {
    this.#verified[Symbol.dispose]();
    this.#unverified[Symbol.dispose]();
  }
}
