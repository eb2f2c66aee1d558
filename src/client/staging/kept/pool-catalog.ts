/** Remembers which dataset each kept pool has. Pools never change, so a client that stages many datasets looks into each pool once. */
import type { Dirent } from "node:fs";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { KEPT_ID_PATTERN } from "#client/cache/kept/kept-directory.ts";
import { isOfNamespace, type Origin } from "#client/cache/kept/kept-record.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { KeptPool } from "./kept-pool.ts";

export interface Content {
  readonly snapshot: Origin["snapshot"];
  /** The dataset's path in its namespace. */
  readonly path: string;
  readonly bytes: number;
}

export interface CatalogEntry {
  readonly id: string;
  /** null: the pool cannot be read at present. */
  readonly content: Content | null;
}

/** The entries of cache_shared that have the name of a pool. The directory is missing until the first staging, and other users cannot list it. */
export async function poolEntries(path: string): Promise<Dirent[]> {
  return (await readdir(path, { withFileTypes: true }).catch(() => [])).filter(({ name }) => KEPT_ID_PATTERN.test(name));
}

export class PoolCatalog {
  readonly #path: string;
  readonly #keys: KeyRing;
  #known = new Map<string, Content | "foreign">();
  /** A pool under a newer key counts as foreign until the client has that key. */
  #epoch = 0;

  constructor(path: string, keys: KeyRing) {
    this.#path = path;
    this.#keys = keys;
  }

  /** The pools that may be of any snapshot of the origin's namespace. The origin must be the same in each call. */
  async list(origin: Origin): Promise<CatalogEntry[]> {
    const before = this.#epoch === this.#keys.newestEpoch ? this.#known : null;
    const known = new Map<string, Content | "foreign">();
    const entries: CatalogEntry[] = [];
    this.#epoch = this.#keys.newestEpoch;
    for (const { name: id } of await poolEntries(this.#path)) {
      // A caller that needs such a pool opens it, and handles the error.
      const content = before?.get(id) ?? (await this.#look(id, origin).catch(() => null));
      if (content !== null) known.set(id, content);
      if (content !== "foreign") entries.push({ id, content });
    }
    this.#known = known;
    return entries;
  }

  async #look(id: string, origin: Origin): Promise<Content | "foreign"> {
    const pool = await KeptPool.open(join(this.#path, id), (record) => isOfNamespace(record, origin), this.#keys);
    if (pool === null) return "foreign";
    try {
      const manifest = await pool.openManifest();
      manifest.close();
      return { snapshot: pool.snapshot, path: manifest.name.inNamespace, bytes: manifest.totals.bytes };
    } finally {
      await pool.close();
    }
  }
}
