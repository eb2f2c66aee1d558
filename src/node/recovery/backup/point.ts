/**
 * The layout of a backup:
 *
 *     points/<time>/backup.json                       the manifest, written last: without it the point is incomplete
 *     points/<time>/node.db  pki/...  policy.json     as in the data directory, without private keys
 *     points/<time>/tenants/<tenant>/namespaces/...   a database has its -sums only if it has bad pages
 *     points/<time>/tenants/<tenant>/chunks.ids       the sorted ids of all chunks that it needs, 32 bytes each
 *     chunks/<tenant>/<2 hex>/<64 hex>                deduplicated across points, as in the data directory
 *     corrupt-chunks/<tenant>/<64 hex>                see suspect-chunks.ts
 *     locks/                                          in an object store; see store-lock.ts
 */

import { z } from "zod";
import { discard } from "#common/discard.ts";
import { CHUNK_ID_BYTES, TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { POINT_NAME_PATTERN } from "#node/chunks/nesting/rules.ts";
import type { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import type { BackupStore } from "./store.ts";

const POINTS = "points";
const MANIFEST = "backup.json";
export const LAYOUT_FORMAT = 1;
/** Every backup has this file. */
export const NODE_DATABASE = "node.db";
/** Matches the path of a namespace's database, and captures the name of its directory. */
export const SHARD_PATH = /^tenants\/[^/]+\/namespaces\/([^/]+)\/shard\.db$/;

/** Rejects path traversal: control of the backups must not let anyone make root write outside the data directory. */
const pathSchema = z.string().refine((path) => path.split("/").every((part) => !["", ".", ".."].includes(part)) && !path.includes("\0"));

export const pointSchema = z.object({
  /** Version of the backup's own layout. */
  format: z.literal(LAYOUT_FORMAT),
  /** The data's format: src/node/datadir/data-format.ts. Absent in backups of kiseki 0.1.0, which have format 2 or 3. */
  dataFormat: z.int().positive().optional(),
  madeAt: z.iso.datetime(),
  version: z.string(),
  /** The name in pki/cluster. */
  cluster: z.string(),
  namespaces: z.number(),
  chunks: z.number(),
  damages: z.number(),
  tenants: z.array(z.string().regex(TENANT_NAME_PATTERN)),
  files: z.array(z.object({ path: pathSchema, sha256: z.string() })),
  /** The paths of the corrupt files. A tenant's list of ids stands for its chunks. Releases up to 0.8.0 omit this and the next two. */
  corrupt: z.array(z.string()).optional(),
  /** The corrupt databases whose chunks are unknown. The backup has all chunks of their tenants. */
  unreadable: z.array(z.string()).optional(),
  /** The backups with keys that --force has allowed to change since. They are not pruned. */
  formerKeys: z.array(z.object({ tenant: z.string(), backup: z.string() })).optional(),
});
export type Point = z.infer<typeof pointSchema>;

export function pointName(at: Date): string {
  return at.toISOString().replaceAll(":", "-");
}

export function pointPath(name: string, path = MANIFEST): string {
  return `${POINTS}/${name}/${path}`;
}

export function idsPath(tenant: string): string {
  return `tenants/${tenant}/chunks.ids`;
}

export function chunksDirectory(tenant: string): string {
  return `chunks/${tenant}`;
}

/** The complete backups by name, oldest first, and the incomplete (`broken`) ones. */
export async function readPoints(store: BackupStore): Promise<{ points: Map<string, Point>; broken: string[] }> {
  const points = new Map<string, Point>();
  const broken: string[] = [];
  for (const name of (await store.directories(POINTS)).sort()) {
    const manifest = await store.get(pointPath(name));
    if (manifest !== null) points.set(name, parsePoint(name, manifest));
    else if (POINT_NAME_PATTERN.test(name)) broken.push(name);
  }
  return { points, broken };
}

function parsePoint(name: string, manifest: Uint8Array): Point {
  let format: number;
  try {
    const json: unknown = JSON.parse(Buffer.from(manifest).toString());
    ({ format } = z.object({ format: z.int() }).parse(json));
    if (format <= LAYOUT_FORMAT) return pointSchema.parse(json);
  } catch (error) {
    throw new Error(`${pointPath(name)}: corrupt; delete the directory ${POINTS}/${name} to continue without this backup`, {
      cause: error,
    });
  }
  throw new Error(`backup ${name} has layout ${format}, and this kiseki reads layout ${LAYOUT_FORMAT}: use a newer kiseki`);
}

export async function removePoint(store: BackupStore, name: string): Promise<void> {
  // The manifest first, so that a partly deleted point is incomplete.
  await store.remove(pointPath(name));
  await store.remove(`${POINTS}/${name}`);
}

/** Adds to `ids` the chunks that a backup needs of a tenant. @throws the store's errors */
export async function readIds(store: BackupStore, name: string, tenant: string, ids: ChunkIdSet): Promise<void> {
  let rest = Buffer.alloc(0);
  for await (const part of store.read(pointPath(name, idsPath(tenant)))) {
    rest = Buffer.concat([rest, part]);
    for (; rest.length >= CHUNK_ID_BYTES; rest = rest.subarray(CHUNK_ID_BYTES)) ids.add(rest.subarray(0, CHUNK_ID_BYTES));
  }
}

/** Whether a backup's list of a tenant's chunks can be read, and matches its checksum in the manifest. */
export async function hasIntactIds(store: BackupStore, name: string, { files }: Point, tenant: string): Promise<boolean> {
  const found = await Promise.try(() => sha256(store.read(pointPath(name, idsPath(tenant))))).catch(
    (error: unknown) => discard(error) ?? null,
  );
  return found === files.find(({ path }) => path === idsPath(tenant))?.sha256;
}

/** The content's SHA-256, in hexadecimal. */
export async function sha256(content: AsyncIterable<Uint8Array>): Promise<string> {
  const hash = new Bun.CryptoHasher("sha256");
  for await (const part of content) hash.update(part);
  return hash.digest("hex");
}
