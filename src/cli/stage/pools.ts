/** Finds the pools in a cache directory, and connects to their processes. */
import { join } from "node:path";
import { CacheDirectory, type PoolPlace } from "#client/cache/pool/cache-directory.ts";
import { lockPath, readPoolRecord } from "#client/cache/pool/pool-record.ts";
import { ControlClient, ControlUnreachable } from "#client/control/client.ts";
import { CONTROL_SOCKET, type PoolStatus } from "#client/control/control.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { askMount, chosenMount } from "../shared/mounts/running-mounts.ts";

/** A pool in the cache directory whose process responds. */
export interface LivePool extends ReachedPool {
  readonly place: PoolPlace;
}

/** A pool whose process responds, in any directory. */
export interface ReachedPool {
  readonly place: Pick<PoolPlace, "id">;
  readonly client: ControlClient;
  readonly status: PoolStatus;
}

export interface PoolFilter {
  /** The tenant whose pools are selected, or null for all tenants. */
  readonly tenant: string | null;
  /** The id of the selected pool, or undefined for all pools. */
  readonly id: string | undefined;
}

/** The pools in a cache directory that match the filter. @throws CacheDirectoryError */
export function poolPlaces(cacheDir: string, { tenant, id }: PoolFilter): PoolPlace[] {
  const directory = CacheDirectory.openExisting(cacheDir);
  const places = directory === null ? [] : directory.pools();
  return places.filter((place) => (tenant === null || place.tenant === tenant) && (id === undefined || place.id === id));
}

export function controlOf(place: PoolPlace): ControlClient {
  return new ControlClient(join(place.path, CONTROL_SOCKET));
}

/** The pools whose process responds. A pool that is being deleted counts as dead. `onHung` gets those whose process is there but silent. */
export async function livePools(places: readonly PoolPlace[], onHung?: (place: PoolPlace) => void): Promise<LivePool[]> {
  const asked = await Promise.all(
    places.map(async (place) => {
      const client = controlOf(place);
      try {
        return { place, client, status: await client.status() };
      } catch (error) {
        if (!(error instanceof ControlUnreachable)) throw error;
        if (error.cause instanceof Error && error.cause.name === "TimeoutError") onHung?.(place);
        return null;
      }
    }),
  );
  return asked.filter((pool) => pool !== null);
}

/** Names the pool's user for messages: "process 17, mounted on /mnt". */
export function userOf(place: PoolPlace): string {
  const record = readPoolRecord(lockPath(place.path));
  if (record === null) return "";
  return record.kind === "stage"
    ? `staging daemon ${record.pid}`
    : `process ${record.pid}, mounted on ${printable(record.mountpoint ?? "")}`;
}

/** Names a snapshot or the live tree in a message. */
export function treeOf(snapshot: string | null | undefined): string {
  return snapshot == null ? "the live tree" : `snapshot ${snapshot}`;
}

/** @param snapshot null: the live tree @throws CommandError if the pool's process would stage other data */
export function requireTree({ place, status }: ReachedPool, snapshot: string | null): void {
  if ((status.snapshot ?? null) === snapshot) return;
  throw usageError(
    `pool ${place.id} stages from ${treeOf(status.snapshot)}, not from ${treeOf(snapshot)}; choose another pool, or start one with --daemon`,
  );
}

/** The pool of a running mount, in whichever cache_dir it has. @throws CommandError */
export async function poolOfMount(mountpoint: string): Promise<ReachedPool> {
  return await askMount(chosenMount(mountpoint), async (client) => {
    const status = await client.status();
    if (status.pool === null)
      throw new CommandError(ExitStatus.failure, `${mountpoint}: this mount has no disk cache; mount it without --cache-mode bypass`);
    return { place: { id: status.pool }, client, status };
  });
}

/** The only living pool that matches. @throws CommandError if there are none or several */
export async function chosenPool(cacheDir: string, filter: PoolFilter): Promise<LivePool> {
  const places = poolPlaces(cacheDir, filter);
  const living = await livePools(places);
  const [pool, ...more] = living;
  if (pool !== undefined && more.length === 0) return pool;
  if (pool !== undefined) {
    const choices = living.map(({ place }) => `${place.id} (${userOf(place)})`).join(", ");
    throw new CommandError(ExitStatus.failure, `several pools are in use in ${cacheDir}: choose one with --pool: ${choices}`);
  }
  const dead = places[0];
  if (filter.id !== undefined && dead !== undefined) {
    throw new CommandError(
      ExitStatus.failure,
      `pool ${filter.id}: its process does not respond; if it has died, kiseki scrub deletes the pool`,
    );
  }
  const what = filter.id === undefined ? "no mount or staging daemon has a pool" : `no pool ${filter.id}`;
  throw new CommandError(ExitStatus.failure, `${what} in ${cacheDir}; mount first, or use --daemon`);
}
