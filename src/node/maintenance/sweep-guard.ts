/**
 * Decides whether a sweep may run unattended. Deleting files or a namespace leaves a trace that explains each unreferenced chunk. A crash leaves a few chunks
 * without one. Many unexplained chunks suggest that metadata is missing, and then the chunks may be all that is left of the data.
 */
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
import type { ChunkInfo } from "#node/chunks/chunk-store.ts";
import { PARTS_AT_ONCE, pagesOfParts } from "#node/chunks/listing.ts";
import { chunkName } from "#node/metadata/tables/chunk-list.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

/** A sweep stops when more than this share of a tenant's chunks is unexplained, and more than this many: the uploads of one crash. */
const UNEXPLAINED_SHARE_MAX = 0.2;
const UNEXPLAINED_CHUNKS_MAX = 16;
/** Chunk ids are hashes, so any parts are a fair sample. This many chunks give the share within 2 %. */
const SAMPLE_CHUNKS = 4_096;
/** Requests to the store in flight. */
const REQUESTS_AT_ONCE = 8;

interface Sample {
  readonly examined: ChunkInfo[];
  /** An estimate of the chunks in the store. */
  readonly total: number;
}

/** Whole parts are counted, and their first chunks examined. @throws the reason of `stop` */
async function sample({ chunks }: Tenant, stop: AbortSignal): Promise<Sample> {
  const examined: ChunkInfo[] = [];
  let listed = 0;
  let parts = 0;
  while (parts < CHUNK_PARTS && listed < SAMPLE_CHUNKS) {
    // The first part alone: in a large store it is the whole sample.
    const end = parts === 0 ? 1 : Math.min(parts + PARTS_AT_ONCE, CHUNK_PARTS);
    for await (const page of pagesOfParts((part) => chunks.listPart(part), { first: parts, end })) {
      stop.throwIfAborted();
      listed += page.length;
      for (const chunk of page.slice(0, SAMPLE_CHUNKS - examined.length)) examined.push(chunk);
    }
    parts = end;
  }
  return { examined, total: (listed * CHUNK_PARTS) / parts };
}

export interface SweepVerdict {
  /** Why the sweep must wait for the operator; null: it may run. */
  readonly objection: string | null;
  /** Too many unexplained chunks are still new enough to be committed. The sweep must leave those to a later one, which judges them. */
  readonly isProvisional: boolean;
}

/** @throws NodeError, and the reason of `stop` */
export async function judgeSweep(tenant: Tenant, graceMs: number, stop: AbortSignal): Promise<SweepVerdict> {
  if (tenant.isUnmigrated) return { objection: null, isProvisional: false };
  const { holds, chunks } = tenant;
  const settledMs = Date.now() - graceMs;
  const { examined, total } = await sample(tenant, stop);
  /** Chunks in the store for each examined one. */
  const scale = total / Math.max(1, examined.length);
  const isTooMany = (count: number): boolean =>
    count * scale - holds.releasedUnnamed > Math.max(UNEXPLAINED_CHUNKS_MAX, UNEXPLAINED_SHARE_MAX * total);
  const { others } = await tenant.chunkIndex.splitByClosedShards(examined);
  const unheld = others.filter(({ id }) => !holds.knows(id));
  const { recent } = await tenant.references(
    unheld.map(({ id }) => id),
    Number.POSITIVE_INFINITY,
  );
  const untraced = unheld.filter(({ id }) => !recent.has(chunkName(id)) && !holds.knows(id));
  const suspects = untraced.filter(({ touchedMs }) => touchedMs <= settledMs && !holds.isExpected(touchedMs)).map(({ id }) => id);
  const allowed = { objection: null, isProvisional: isTooMany(untraced.length) };
  if (!isTooMany(suspects.length)) return allowed;
  // Garbage collection may have deleted them since they were listed.
  let unexplained = 0;
  for (let at = 0; at < suspects.length; at += REQUESTS_AT_ONCE) {
    stop.throwIfAborted();
    const found = await Promise.all(suspects.slice(at, at + REQUESTS_AT_ONCE).map((id) => chunks.exists(id)));
    unexplained += found.filter(Boolean).length;
  }
  if (!isTooMany(unexplained)) return allowed;
  const amount = `${scale === 1 ? "" : "about "}${Math.round(unexplained * scale)} of ${Math.round(total)} chunks`;
  const objection = `a sweep has stopped: ${amount} of tenant ${tenant.name} are unknown to its metadata; if no data is missing, run on the node's host: kiseki gc --data-dir DIR --force`;
  return { ...allowed, objection };
}
