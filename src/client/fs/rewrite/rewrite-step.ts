/** The chunks that one delta of a rewrite replaces, and the loan of space for their copies. It outlasts the delta's conflicts. */
import { sealedChunkBytes } from "#client/crypto/chunk-seal.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { ChunkSource } from "../records/composition.ts";
import type { Loan } from "../space/spare-loans.ts";
import type { RewriteTools } from "./rewrite-tools.ts";

/** An interrupted rewrite loses no more work than this. */
const STEP_MAX_BYTES = 64 * MIB;
/** At a low rate a step is smaller, because a user's write may have to wait for its end. */
const STEP_MAX_SECONDS = 2;

const costOf = ({ ref }: ChunkSource): number => sealedChunkBytes(ref.bytes);

export class RewriteStep implements Disposable {
  readonly #tools: RewriteTools;
  #loan: Loan | null = null;
  /** The copied chunks, by the key of their originals. */
  readonly #copies = new Map<string, ChunkSource>();

  constructor(tools: RewriteTools) {
    this.#tools = tools;
  }

  /**
   * Copies as many of these distinct chunks as there is spare space for, and at least one.
   * @returns the copies, by the key of their originals @throws as SpareLoans.borrow and ChunkMover.move; the reason of `stop`
   */
  async copy(sources: readonly ChunkSource[]): Promise<Map<string, ChunkSource>> {
    const { loans, shard, pace, mover, stop } = this.#tools;
    const totalBytes = sources.reduce((sum, source) => sum + costOf(source), 0);
    const wanted = Math.min(totalBytes, STEP_MAX_BYTES, Math.floor(pace.bytesPerSecond * STEP_MAX_SECONDS));
    this.#loan ??= await loans.borrow(shard.name, wanted, costOf(sources[0] as ChunkSource), () => stop.throwIfAborted());
    const copies = new Map<string, ChunkSource>();
    let leftBytes = this.#loan.bytes;
    for (const source of sources) {
      leftBytes -= costOf(source);
      if (leftBytes < 0 && copies.size > 0) break;
      const copy = await mover.move(source);
      copies.set(source.key, copy);
      this.#copies.set(source.key, copy);
    }
    return copies;
  }

  /** Ends the step. `committed` has the keys of the chunks whose copies a delta has taken. The other copies would only take space. */
  end(committed: Iterable<string>): void {
    for (const key of committed) this.#copies.delete(key);
    this.#tools.shard.releaseChunks([...this.#copies.values()].map(({ ref }) => ref));
    this.#copies.clear();
    this.#loan?.[Symbol.dispose]();
    this.#loan = null;
  }

  [Symbol.dispose](): void {
    this.end([]);
  }
}
