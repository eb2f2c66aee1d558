import { type ChunkNames, parseChunkName } from "#node/chunks/chunk-names.ts";
import type { NamedObject } from "#node/chunks/objects/object-directory.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import type { ChunkTarget, CopyState } from "../copy-chunks.ts";
import type { CopyJournal } from "./copy-journal.ts";
import type { RawChunks } from "./raw-store.ts";

export interface NamedChunks {
  readonly chunks: RawChunks;
  readonly names: Pick<ChunkNames, "of">;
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
export class JournaledTarget implements ChunkTarget, Disposable {
  readonly check = "bytes";
  hasNewCopies = false;
  readonly #tenant: string;
  readonly #to: NamedChunks;
  readonly #journal: CopyJournal;
  readonly #stop: AbortSignal;
  readonly #verified = new ChunkIdSet();
  /** The other chunks that the target has. */
  readonly #unverified = new ChunkIdSet();

  private constructor(tenant: string, to: NamedChunks, journal: CopyJournal, stop: AbortSignal) {
    this.#tenant = tenant;
    this.#to = to;
    this.#journal = journal;
    this.#stop = stop;
  }

  static async open(tenant: string, to: NamedChunks, journal: CopyJournal, stop: AbortSignal): Promise<JournaledTarget> {
    using opening = new DisposableStack();
    const target = opening.use(new JournaledTarget(tenant, to, journal, stop));
    await target.survey();
    opening.move();
    return target;
  }

  /** Lists the target. A call after a copy lets later runs notice any change of the new copies. */
  async survey(): Promise<void> {
    for await (const [id, object] of listChunks(this.#to, this.#stop))
      (this.#journal.vouchesFor(this.#tenant, object) ? this.#verified : this.#unverified).add(id);
  }

  /** The chunks in the target. */
  get size(): number {
    return this.#verified.size + this.#unverified.size;
  }

  stateOf(id: string): CopyState {
    const bytes = Uint8Array.fromHex(id);
    return this.#verified.has(bytes) ? "verified" : this.#unverified.has(bytes) ? "unverified" : "absent";
  }

  get(id: string): Promise<Uint8Array | null> {
    return this.#to.chunks.get(this.#to.names.of(id));
  }

  put(id: string, stored: Uint8Array): Promise<void> {
    return this.#to.chunks.put(this.#to.names.of(id), stored);
  }

  markVerified(id: string, bytes: number): void {
    this.#journal.add(this.#tenant, this.#to.names.of(id), bytes);
    this.hasNewCopies = true;
    this.#unverified.delete(Uint8Array.fromHex(id));
    this.#verified.add(Uint8Array.fromHex(id));
  }

  [Symbol.dispose](): void {
    this.#verified[Symbol.dispose]();
    this.#unverified[Symbol.dispose]();
  }
}
