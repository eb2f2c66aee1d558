/** One pass of a move: it copies every chunk that the old store lists, and every referenced one. */
import { namesByNumber } from "#node/chunks/chunk-names.ts";
import { TenantChunkIds } from "#node/metadata/tables/chunk-id-set.ts";
import { copyChunks, type Fault } from "../copy-chunks.ts";
import type { CopyJournal } from "./copy-journal.ts";
import { JournaledTarget, listChunks, type NamedChunks } from "./journaled-target.ts";
import type { PlacedTenants } from "./placed-tenants.ts";
import type { RawStore } from "./raw-store.ts";
import type { Site } from "./site.ts";

export interface CopyCounts {
  chunks: number;
  chunksDone: number;
  /** The number of chunks that the target lacked. */
  newChunks: number;
  newBytes: number;
  /** The number of chunks that are in the target, but no longer in the old store. */
  leftoverChunks: number;
  damages: number;
}

export interface StoreCopy {
  readonly site: Site;
  readonly source: RawStore;
  readonly target: RawStore;
  readonly placed: PlacedTenants;
  readonly journal: CopyJournal;
  readonly isSwitch: boolean;
  readonly stop: AbortSignal;
  readonly onProgress: (counts: Readonly<CopyCounts>) => void;
  readonly onCorruption: (line: string) => void;
}

export const NOTHING_COPIED: Readonly<CopyCounts> = { chunks: 0, chunksDone: 0, newChunks: 0, newBytes: 0, leftoverChunks: 0, damages: 0 };

/** `before` has the counts of this run's earlier pass. @throws the stores' errors, and the reason of `stop` */
export async function copyStore(
  job: StoreCopy,
  referenced: TenantChunkIds,
  onFault: (tenant: string, id: string, fault: Fault) => void,
  before = NOTHING_COPIED,
): Promise<CopyCounts> {
  const { site, source, target, stop } = job;
  using wanted = new TenantChunkIds();
  const tenants: { tenant: string; from: NamedChunks; to: NamedChunks }[] = [];
  for (const [tenant, chunks] of await job.placed.sourcesOf(await site.tenants())) {
    const numbers = await site.nameNumbers(tenant);
    const namesIn = ({ records }: RawStore): NamedChunks["names"] => namesByNumber((id) => (records === null ? 0 : numbers.get(id)));
    const from = { chunks, names: namesIn(source) };
    tenants.push({ tenant, from, to: { chunks: target.of(tenant), names: namesIn(target) } });
    for await (const [id] of listChunks(from, stop)) wanted.of(tenant).add(id);
  }
  const counts = { ...NOTHING_COPIED, newChunks: before.newChunks, newBytes: before.newBytes };
  const listed = wanted.total;
  for (const { tenant } of tenants) for (const id of referenced.of(tenant)) wanted.of(tenant).add(id);
  counts.chunks = wanted.total;
  const onChunk = (bytes: number): void => {
    counts.chunksDone++;
    counts.newChunks += Math.sign(bytes);
    counts.newBytes += bytes;
    job.onProgress(counts);
  };
  let inTarget = 0;
  for (const { tenant, from, to } of tenants) {
    using copy = await JournaledTarget.open(tenant, to, job.journal, stop);
    await copyChunks({
      from: (id) => from.chunks.get(from.names.of(id)),
      to: copy,
      ids: wanted.of(tenant),
      stop,
      onChunk,
      onFault: (id, fault) => onFault(tenant, id, fault),
    });
    inTarget += copy.size;
    if (!job.isSwitch && copy.hasNewCopies) await copy.survey();
  }
  return { ...counts, leftoverChunks: Math.max(0, inTarget - listed) };
}
