/** Wipes what a client has cached of a namespace once that is deleted permanently. */
import type { DiskCache } from "#client/cache/disk/disk-cache.ts";
import { DeletedNamespaces } from "#client/cache/lifecycle/deleted-namespaces.ts";
import type { Lifecycle } from "#client/cache/lifecycle/lifecycle.ts";
import type { Pool } from "#client/cache/pool/pool.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import type { BlockFetcher } from "#client/fs/read/fetch.ts";
import type { StagingArea } from "#client/staging/staging-area.ts";
import type { Logger } from "#common/log.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { NamespaceNames } from "./namespace-names.ts";
import type { NodeSession } from "./node-session.ts";

/** The required part of Client. */
interface Parts {
  readonly session: NodeSession;
  readonly keys: KeyRing;
  readonly names: NamespaceNames;
  readonly namespaces: readonly string[] | "all";
  readonly pool: Pool | null;
  readonly store: BlockFetcher;
  readonly disk: DiskCache | null;
  readonly staging: StagingArea | null;
  readonly lifecycle: Lifecycle;
}

interface Wipers {
  /** Wipes L1 and L2, and gives the pool a new key. */
  readonly wipeAll: () => Promise<void>;
  readonly deleteKept: (ns: string) => Promise<void>;
}

export function watchDeletions(
  { session, keys, names, namespaces, pool, store, disk, staging, lifecycle }: Parts,
  { wipeAll, deleteKept }: Wipers,
  log: Logger,
): DeletedNamespaces {
  const isOnDisk = (ns: string): boolean => disk?.mayHaveChunksOf(ns) === true || staging?.namespaces.includes(ns) === true;
  const wipeDisk = async (ns: string): Promise<void> => {
    if (pool?.isOwn === false) throw new Error("the cache pool still belongs to its previous process");
    await staging?.releaseNamespace(ns);
    // The index does not know a chunk's namespace.
    if (disk?.mayHaveChunksOf(ns) === true) await disk.removeUnstaged();
    // Evicted blocks stay on the disk under the pool's key. Other datasets need that key, and jobs rely on them.
    if (pool?.key !== undefined && staging?.isUnused !== false) await wipeAll();
  };
  const deleted = new DeletedNamespaces({
    node: session.node,
    isGrant: keys.grant !== undefined,
    nameOf: (ns) => names.nameOf(ns),
    isOnDisk,
    wipe: async (ns) => {
      if (isOnDisk(ns)) await wipeDisk(ns);
      store.wipe();
      await lifecycle.wipeNamespace(ns);
      await deleteKept(ns);
      log.info({ namespace: names.nameOf(ns) }, "a deleted namespace is wiped from the caches");
    },
  });
  const snapshots = namespaces === "all" ? [] : namespaces.filter((address) => namespaceOf(address) !== address);
  for (const address of [...snapshots, ...(staging?.namespaces ?? [])]) deleted.watch(address);
  return deleted;
}
