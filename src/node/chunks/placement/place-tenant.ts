/** The operator's side of record.ts. Nodes may run meanwhile. */

import { existsSync } from "node:fs";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { pagesOfParts } from "../listing.ts";
import { objectPages } from "../objects/object-directory.ts";
import type { ObjectPlace } from "../objects/object-place.ts";
import { objectRecords } from "../objects/object-records.ts";
import { markOwner, ownerOf } from "../objects/owner-mark.ts";
import { openPlace } from "../open-place.ts";
import { readPlace, type StoredAccess, type StoredPlace } from "../place-file.ts";
import { guestProblem, readClaim } from "../store-claim.ts";
import { readAccess, writeAccess } from "./access-file.ts";
import { type PlacementRecord, proposeRecord, readRecord, requireToken, tokenName } from "./record.ts";

const PROBE_NAME = "_placement/_probe";

async function withPlace<T>(chunks: string, access: StoredAccess, work: (place: ObjectPlace) => Promise<T>): Promise<T> {
  const place = await openPlace(chunks, access);
  try {
    return await work(place);
  } finally {
    await place.close();
  }
}

async function withMain<T>(directory: DataDirectory, work: (main: ObjectPlace, stored: StoredPlace) => Promise<T>): Promise<T> {
  const stored = readPlace(directory.chunksPlace);
  if (stored === null)
    throw new Error(`${directory.path}: its chunks are in a directory; tenants can be placed only if --chunks is an object store`);
  return await withPlace(stored.chunks, stored, async (main) => {
    if ((await ownerOf(main)) !== stored.cluster)
      throw new Error(`${stored.chunks}: the chunks are not there; check that this is the same store as before`);
    return await work(main, stored);
  });
}

/** The store that has the tenant's chunks, or would get them, as --chunks names it. @throws Error, one line; NodeError */
export function storeOfTenant(directory: DataDirectory, tenant: string): Promise<string> {
  return withMain(directory, async (main, stored) => (await readRecord(main, tenant))?.store?.chunks ?? stored.chunks);
}

/**
 * Permanently assigns an unused tenant to the store `chunks`. It may be repeated for the same store. The caller then records `access`.
 * @throws Error, one line; NodeError
 */
export function placeTenant(directory: DataDirectory, tenant: string, chunks: string, access: StoredAccess): Promise<void> {
  return withMain(directory, async (main, stored) => {
    const fixed = (record: PlacementRecord | null): Error =>
      new Error(
        `the chunks of tenant ${tenant} are in ${record?.store?.chunks ?? stored.chunks} and cannot be moved; a tenant is placed once, before its first use`,
      );
    const before = await readRecord(main, tenant);
    if (before === null ? await hasChunks(main, tenant) : before.store?.chunks !== chunks) throw fixed(before);
    if (before === null && (await isGuest(directory, main, stored)))
      throw new Error(`no tenant can be placed while ${guestProblem(stored.chunks)}`);
    await requireExclusiveCreate(main, stored.chunks);
    await withPlace(chunks, access, async (target) => {
      const record =
        before ?? (await proposeRecord(main, tenant, { store: { chunks, token: await reserve(target, chunks, tenant, stored) } }));
      if (record.store?.chunks !== chunks) throw fixed(record);
      await requireToken(target, tenant, record.store);
    });
  });
}

/** Whether a single node's directory is a copy. The store's holder would follow its record too. */
async function isGuest(directory: DataDirectory, main: ObjectPlace, { chunks }: StoredPlace): Promise<boolean> {
  const claim = existsSync(directory.member) ? null : await readClaim(objectRecords(main, chunks));
  return claim !== null && claim !== "corrupt" && claim.home !== (await new DirectoryTimeline(directory).home());
}

/** In an import, tenants that `from` has placed stay in their stores under the main store of `to`. @throws Error, one line; NodeError */
export async function carryPlacements(from: DataDirectory, to: DataDirectory): Promise<void> {
  if (readPlace(from.chunksPlace) === null) return;
  for (const [tenant, access] of readAccess(from.stores)) {
    const record = await withMain(from, (main) => readRecord(main, tenant));
    if (record === null || record.store === null) continue;
    const { store } = await withMain(to, async (main, { chunks }) => {
      await requireExclusiveCreate(main, chunks);
      return await proposeRecord(main, tenant, record);
    });
    if (store?.token !== record.store.token)
      throw new Error(`the cluster places tenant ${tenant} in a store other than ${record.store.chunks}; nothing was imported`);
    await writeAccess(to.stores, tenant, access);
  }
}

/** Claims `target` for the cluster, and the tenant's part of it for this main store. @returns the token */
async function reserve(target: ObjectPlace, chunks: string, tenant: string, main: StoredPlace): Promise<string> {
  const owner = (await ownerOf(target)) ?? (await markOwner(target, main.cluster));
  if (owner !== main.cluster) throw new Error(`${chunks}: belongs to another cluster (${owner}); use another prefix or namespace`);
  // A cluster restored from a backup has the original's id, and its garbage collection would delete the original's chunks.
  const taken = new Error(`${chunks}: is in use for another tenant named ${tenant}; use another prefix or namespace`);
  if (await hasChunks(target, tenant)) throw taken;
  if ((await target.mark(tokenName(tenant))) === null) await target.setMark(`${main.chunks} ${crypto.randomUUID()}`, tokenName(tenant));
  const token = await target.mark(tokenName(tenant));
  if (!token?.startsWith(`${main.chunks} `)) throw taken;
  return token;
}

async function hasChunks(place: ObjectPlace, tenant: string): Promise<boolean> {
  const objects = place.objects(tenant);
  for await (const page of pagesOfParts((part) => objectPages(objects, part))) if (page.length > 0) return true;
  return false;
}

/** Some S3 stores ignore If-None-Match: there a node could overwrite the operator's record. */
export async function requireExclusiveCreate(main: ObjectPlace, name: string): Promise<void> {
  for (const text of ["first", "second"]) await main.setMark(text, PROBE_NAME);
  if ((await main.mark(PROBE_NAME)) !== "first")
    throw new Error(`${name}: does not support conditional writes (If-None-Match), which are required to place a tenant`);
}
