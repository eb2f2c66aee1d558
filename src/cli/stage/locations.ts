/** Finds the running mount or staging daemon that caches a kiseki:// location. */
import { formatLocation, type Location, parseLocation } from "#client/sync/location.ts";
import { textOf } from "#client/sync/tree.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { join, normalize } from "#common/protocol/codec/path-text.ts";
import { findMountIfResponsive, ownOriginalMountpoints, sourceOfMount } from "../shared/mounts/find-mount.ts";
import { mountedPlace } from "../shared/mounts/mounted-place.ts";
import { askMount } from "../shared/mounts/running-mounts.ts";
import { namesLocation } from "../shared/places/syntax.ts";
import type { NamedDataset } from "./datasets.ts";
import { livePools, type PoolFilter, poolPlaces } from "./pools.ts";

/** The tree that a pool's process shows. */
interface CachedTree {
  readonly pool: string;
  readonly tenant: string;
  readonly namespaces: readonly string[] | "all";
  readonly snapshot: string | null;
  /** Each namespace is a directory in the root. */
  readonly hasDirectories: boolean;
  readonly subdir: string;
  /** The mountpoint, or null for a staging daemon. */
  readonly mountpoint: string | null;
}

/** The tree that a mount caches. The list is empty for a mount without a pool. @throws CommandError */
async function treeOfMount(mountpoint: string): Promise<CachedTree[]> {
  const entry = findMountIfResponsive(mountpoint)?.entry;
  const mount = mountAt(mountpoint);
  if (entry === undefined || mount === null) return [];
  const [{ pool, tenant }, activity] = await askMount(entry, (client) => Promise.all([client.status(), client.activity()]));
  const { hasDirectories, subdir, namespaces: named } = await mountedPlace(mountpoint);
  // A snapshot mount reports an address with the namespace's original name. Its source has the name that was mounted.
  const shown = entry.snapshot === null ? activity.namespaces : sourceOfMount(mount).split("/").slice(2);
  const namespaces = named === null ? "all" : shown;
  return pool === null ? [] : [{ pool, tenant, namespaces, snapshot: entry.snapshot, hasDirectories, subdir, mountpoint }];
}

/** Nothing can be staged through a mount that fails here, and it must not keep the others from being used. */
async function treesOfMounts(filter: PoolFilter): Promise<CachedTree[]> {
  const results = await Promise.allSettled(ownOriginalMountpoints().map(treeOfMount));
  return results
    .flatMap((result) => (result.status === "fulfilled" ? result.value : []))
    .filter(({ pool, tenant }) => (filter.id ?? pool) === pool && (filter.tenant ?? tenant) === tenant);
}

async function treesOfDaemons(cacheDir: string, filter: PoolFilter): Promise<CachedTree[]> {
  return (await livePools(poolPlaces(cacheDir, filter))).flatMap(({ place, status: { tenant, namespaces, snapshot = null } }) => {
    if (namespaces === undefined) return [];
    const hasDirectories = namespaces === "all" || namespaces.length > 1;
    return { pool: place.id, tenant, namespaces, snapshot, hasDirectories, subdir: "/", mountpoint: null };
  });
}

/** The one tree that has the location, and the dataset's path in it. @throws CommandError */
function choose(trees: readonly CachedTree[], location: Location): CachedTree & { path: string } {
  const { namespace, snapshot } = location;
  const found = trees
    .filter((tree) => tree.snapshot === snapshot && (tree.namespaces === "all" || tree.namespaces.includes(namespace)))
    .map((tree) => ({ ...tree, path: normalize(`/${tree.hasDirectories ? namespace : ""}/${textOf(location.path.join("/"))}`) }))
    .filter(({ path, subdir }) => `${path}/`.startsWith(join(subdir, "/")));
  const [only] = found;
  if (only !== undefined && found.length === 1) return only;
  const choices = found.map(({ pool, mountpoint }) => `${pool} (${mountpoint ?? "staging daemon"})`).join(", ");
  const why =
    only === undefined
      ? "no pool here caches it; mount it first, or use kiseki stage --daemon"
      : `several pools cache it; give a path in a mount, or use kiseki stage --pool: ${choices}`;
  throw new CommandError(ExitStatus.failure, `${formatLocation(location)}: ${why}`);
}

/** Replaces each location by its path in a mount or in a daemon's pool. @throws CommandError */
export async function withPools(datasets: readonly NamedDataset[], cacheDir: string, filter: PoolFilter): Promise<readonly NamedDataset[]> {
  if (datasets.every(({ location }) => location === undefined)) return datasets;
  const trees = [...(await treesOfMounts(filter)), ...(await treesOfDaemons(cacheDir, filter))];
  return datasets.map((dataset) => {
    if (dataset.location === undefined) return dataset;
    const { path, mountpoint, pool } = choose(trees, dataset.location);
    return { path, pool, mount: mountpoint === null ? null : mountAt(mountpoint) };
  });
}

/** Replaces each location by its local path in one of this user's mounts. @throws CommandError */
export async function asLocalPaths(texts: readonly string[]): Promise<string[]> {
  if (!texts.some(namesLocation)) return [...texts];
  const trees = await treesOfMounts({ tenant: new GivenOptions(optionLayers()).read("tenant"), id: undefined });
  return texts.map((text) => {
    if (!namesLocation(text)) return text;
    const { mountpoint, path, subdir } = choose(trees, parseLocation(text));
    return `${mountpoint}/${path.slice(subdir.length)}`;
  });
}
