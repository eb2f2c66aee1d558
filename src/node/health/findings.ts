/** The corruption that this node knows of, from reads, scrubs, sweeps and other nodes. It is logged once, and is a problem in `status` until it is gone. */
import { z } from "zod";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";

/** Corrupt records of one shard, and corrupt chunks, that are remembered and logged. A failed disk can have millions. */
const NAMED_MAX = 4_096;

export interface ShardName {
  readonly tenant: string;
  readonly namespace: string;
}

export const savedFindingsSchema = z.object({
  shards: z.array(z.object({ tenant: z.string(), namespace: z.string() })),
  chunks: z.array(z.object({ tenant: z.string(), id: z.hex() })),
});
type SavedFindings = z.infer<typeof savedFindingsSchema>;
type ChunkName = SavedFindings["chunks"][number];

interface CorruptShard extends ShardName {
  readonly logged: Set<string>;
  /** The first fault of the database file, with its path and the remedy. It is null if only records are known to be corrupt. */
  fileFault: string | null;
}

type ShardListener = (tenant: string, isCorrupt: boolean) => void;

const nameOf = ({ tenant, namespace }: ShardName): string => `${tenant}/${namespace}`;

export class Findings {
  /** Called when a shard is first known to be corrupt, possibly within the read that has found it, and when it no longer is. */
  readonly #onChange: ShardListener;
  readonly #logger: Logger;
  /** The corrupt shards, by <tenant>/<namespace>. */
  readonly #shards = new Map<string, CorruptShard>();
  /** The faulty chunks, by <tenant>/<id>. */
  readonly #chunks = new Map<string, ChunkName>();

  constructor(logger: Logger, onChange: ShardListener = () => undefined) {
    this.#onChange = onChange;
    this.#logger = logger;
  }

  get shards(): ShardName[] {
    return [...this.#shards.values()].map(({ tenant, namespace }) => ({ tenant, namespace }));
  }

  /** Referenced chunks that are corrupt or missing. */
  get chunks(): ChunkName[] {
    return [...this.#chunks.values()];
  }

  hasShard(tenant: string, namespace: string): boolean {
    return this.#shards.size > 0 && this.#shards.has(`${tenant}/${namespace}`);
  }

  /** `found` is a corrupt record, the error of a corrupt database, or null if another node or an earlier run has found it. */
  addShard(tenant: string, namespace: string, found: string | NodeError | null): void {
    const known = this.#shards.get(`${tenant}/${namespace}`);
    const shard = known ?? { tenant, namespace, logged: new Set<string>(), fileFault: null };
    const { logged } = shard;
    if (found instanceof NodeError) shard.fileFault ??= found.message;
    if (found !== null && logged.size < NAMED_MAX && !logged.has(String(found))) {
      logged.add(String(found));
      if (typeof found === "string") this.#logger.error({ tenant, namespace, record: found }, "a metadata record fails its checksum");
      else this.#logger.error({ tenant, namespace, err: found }, "a metadata database is corrupt");
    }
    if (known !== undefined) return;
    if (found === null) this.#logger.error({ tenant, namespace }, "this node's metadata of the namespace was reported as corrupt");
    this.#shards.set(`${tenant}/${namespace}`, shard);
    this.#onChange(tenant, true);
  }

  /** The shard was replaced or deleted, or its corrupt records were. */
  removeShard(tenant: string, namespace: string): void {
    if (!this.#shards.delete(`${tenant}/${namespace}`)) return;
    this.#logger.info({ tenant, namespace }, "the namespace's corrupt metadata is gone");
    this.#onChange(tenant, false);
  }

  get isFullOfChunks(): boolean {
    return this.#chunks.size >= NAMED_MAX;
  }

  /** Records a faulty chunk. Returns false if too many are known already. */
  addChunk(chunk: ChunkName): boolean {
    const name = `${chunk.tenant}/${chunk.id}`;
    if (this.isFullOfChunks && !this.#chunks.has(name)) return false;
    this.#chunks.set(name, chunk);
    return true;
  }

  removeChunk({ tenant, id }: ChunkName): void {
    this.#chunks.delete(`${tenant}/${id}`);
  }

  /** Names come after the colon, where a tenant's `status` cuts a problem off. */
  get problems(): string[] {
    const all = [...this.#shards.values()];
    const shards = all.filter(({ fileFault }) => fileFault === null).map(nameOf);
    const [file, ...moreFiles] = all.filter(({ fileFault }) => fileFault !== null);
    const others = moreFiles.length === 0 ? "" : `; likewise ${moreFiles.map(nameOf).join(", ")}`;
    const tenants = [...new Set(this.chunks.map(({ tenant }) => tenant))];
    return [
      ...(file === undefined ? [] : [`metadata is corrupt: ${nameOf(file)}: ${file.fileFault}${others}`]),
      ...(shards.length === 0 ? [] : [`metadata is corrupt: see the node's log, and run kiseki fsck on ${shards.join(", ")}`]),
      ...(tenants.length === 0 ? [] : [`chunks are corrupt or missing: run kiseki fsck --data for tenant ${tenants.join(", ")}`]),
    ];
  }

  get saved(): SavedFindings {
    return { shards: this.shards, chunks: this.chunks };
  }

  load({ shards, chunks }: SavedFindings): void {
    for (const { tenant, namespace } of shards) this.addShard(tenant, namespace, null);
    for (const chunk of chunks) this.addChunk(chunk);
  }
}
