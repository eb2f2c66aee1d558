/** Maps paths to datasets, and datasets to their manifest files. */
import { SQLiteError } from "bun:sqlite";
import { existsSync, readdirSync, renameSync } from "node:fs";
import { join } from "node:path";
import { StagingError } from "#client/cache/disk/staging-error.ts";
import type { Pool } from "#client/cache/pool/pool.ts";
import { zeroizeFiles } from "#client/cache/pool/zeroize.ts";
import { INLINE_SUFFIX } from "./manifest/inline-file.ts";
import { type DatasetName, Manifest } from "./manifest/manifest.ts";

const COMPLETE = ".manifest";
const NEXT = ".next";
const OLD = ".old";
/** Suffixes of a manifest's files. */
const BESIDE = ["", "-wal", "-shm", "-journal", INLINE_SUFFIX];

/** A mount of one namespace shows its tree; one of several shows a directory for each. */
export type Namespaces = readonly string[] | "all";

/** Translates between the original and the current names of namespaces. */
export interface CalledNamespaces {
  nameOf(ns: string): string;
  find(name: string): string;
}

/** The identity mapping, used before a node has been asked. */
export const AS_GIVEN: CalledNamespaces = { nameOf: (ns) => ns, find: (name) => name };

function onlyNamespace(namespaces: Namespaces): string | null {
  const [only] = namespaces;
  return namespaces !== "all" && namespaces.length === 1 && only !== undefined ? only : null;
}

/** @throws StagingError not_found: a path above all namespaces */
export function datasetName(namespaces: Namespaces, names: CalledNamespaces, path: string): DatasetName {
  const components = path.split("/").filter((name) => name !== "" && name !== ".");
  if (components.includes("..")) throw new StagingError("not_found", `${path}: a dataset's path can't contain ".."`);
  const only = onlyNamespace(namespaces);
  const [first] = components;
  if (only === null && first === undefined)
    throw new StagingError("not_found", "/: several namespaces; give a path in one of them, such as /default");
  const namespace = only ?? names.find(first ?? "");
  const rest = only === null ? components.slice(1) : components;
  if (rest[0] === ".kiseki" && rest[1] === "snapshots")
    throw new StagingError(
      "not_found",
      `${path}: to stage from a snapshot, mount it with -o snapshot=NAME, or use --daemon --snapshot NAME`,
    );
  return { namespace, path: `/${components.join("/")}`, inNamespace: `/${rest.join("/")}` };
}

/** A dataset's path as this process shows it. Another process may have staged it, in a namespace that is not visible here. */
export function shownPath(namespaces: Namespaces, names: CalledNamespaces, { namespace, inNamespace }: DatasetName): string {
  if (onlyNamespace(namespaces) === namespace) return inNamespace;
  const name = names.nameOf(namespace);
  return inNamespace === "/" ? `/${name}` : `/${name}${inNamespace}`;
}

/** The manifests in a pool's `staging/`. */
export class ManifestFiles {
  readonly #path: string;
  readonly #pool: Pool;

  constructor(pool: Pool) {
    this.#path = pool.stagingPath;
    this.#pool = pool;
  }

  pathOf(id: string): string {
    return join(this.#path, id + COMPLETE);
  }

  nextPathOf(id: string): string {
    return join(this.#path, id + NEXT);
  }

  /** The ids of all datasets, complete or not. */
  ids(): string[] {
    const ids = new Set<string>();
    for (const name of readdirSync(this.#path)) {
      for (const suffix of [COMPLETE, NEXT]) if (name.endsWith(suffix)) ids.add(name.slice(0, -suffix.length));
    }
    return [...ids];
  }

  has(id: string): boolean {
    return existsSync(this.pathOf(id));
  }

  /** Opens the manifest of an interrupted run. null: there is none, or it was unusable and is now destroyed. */
  async openNext(id: string): Promise<Manifest | null> {
    if (!existsSync(this.nextPathOf(id))) return null;
    try {
      return new Manifest(this.nextPathOf(id), this.#pool.key, "next");
    } catch (error) {
      // Locked by the other process of a live upgrade.
      if (error instanceof SQLiteError && error.code === "SQLITE_BUSY") throw error;
      await this.destroyNext(id);
      return null;
    }
  }

  /**
   * Replaces the current manifest with the finished one. Both must be closed. Call destroyOld() before and after.
   * The finished one's journal stays until the next run or the release: zeroizing syncs the disk, which now has the dataset in its cache.
   */
  putNext(id: string): void {
    // The finished manifest moves last, so recover() repeats whatever a crash has left undone.
    for (const suffix of [INLINE_SUFFIX, ""]) {
      const [next, current] = [this.nextPathOf(id) + suffix, this.pathOf(id) + suffix];
      if (!existsSync(next)) continue;
      if (existsSync(current)) renameSync(current, join(this.#path, id + OLD + suffix));
      renameSync(next, current);
    }
  }

  /** Completes a replacement that an earlier process began. Returns the closed manifest of an interrupted run, if there is one. */
  async recover(id: string): Promise<Manifest | null> {
    await this.destroyOld(id);
    const next = await this.openNext(id);
    next?.close();
    if (next?.isComplete !== true) return next;
    this.putNext(id);
    await this.destroyOld(id);
    return null;
  }

  /** Destroys all manifests of a dataset. Like the other destroy methods, it resolves to the bytes freed. */
  destroy(id: string): Promise<number> {
    return this.#destroy(id, [COMPLETE, NEXT, OLD]);
  }

  destroyComplete(id: string): Promise<number> {
    return this.#destroy(id, [COMPLETE]);
  }

  destroyNext(id: string): Promise<number> {
    return this.#destroy(id, [NEXT]);
  }

  destroyOld(id: string): Promise<number> {
    return this.#destroy(id, [OLD]);
  }

  async #destroy(id: string, kinds: readonly string[]): Promise<number> {
    const paths = kinds.flatMap((kind) => BESIDE.map((suffix) => join(this.#path, id + kind + suffix)));
    const { bytes } = await zeroizeFiles(paths.filter((path) => existsSync(path)));
    if (bytes > 0) this.#pool.space.release(bytes);
    return bytes;
  }
}
