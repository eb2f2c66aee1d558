/** One process's view of a finished kept pool (cache/kept/kept-record.ts). Only the manifest's queries run on the request loop. */
import { open, realpath } from "node:fs/promises";
import { basename, join } from "node:path";
import { destroyBlockKey, protectionOf } from "#client/cache/disk/block-key.ts";
import { type Health, healthOf, reportFault } from "#client/cache/kept/kept-health.ts";
import { type KeptRecord, type Origin, type Part, RECORD_FILE, readRecord } from "#client/cache/kept/kept-record.ts";
import { reasonToDistrust } from "#client/cache/kept/kept-trust.ts";
import { PoolHold } from "#client/cache/kept/kept-users.ts";
import { POOL_KEY_FILE } from "#client/cache/pool/pool-key.ts";
import { readStoredKeyInBackground, unwrapPoolKey } from "#client/cache/pool/stored-key.ts";
import type { BlockProtection } from "#client/crypto/block-protection.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { KIB } from "#common/protocol/limits.ts";
import { lockMemory } from "#ffi/libc/protect.ts";
import { datasetId } from "../manifest/dataset-id.ts";
import type { KeptHome } from "../manifest/kept-home.ts";
import { type DatasetName, Manifest } from "../manifest/manifest.ts";

/** SQLite reads a database's header as it opens it, before its reads can be given a deadline. */
const HEADER_BYTES = 4 * KIB;

/** No process can ever use the pool. */
export class DeadPoolError extends Error {
  override readonly name = "DeadPoolError";
}

/** Unwraps the key of a finished or unfinished pool. null: only a client with a newer key can. @throws DeadPoolError, a system error */
export async function unlockKept(path: string, keys: KeyRing): Promise<Uint8Array | null> {
  const stored = await readStoredKeyInBackground(path);
  if (stored !== null && stored.epoch > keys.newestEpoch) return null;
  const key = stored === null || stored.epoch < keys.replacedAt ? null : unwrapPoolKey(keys, basename(path), stored);
  if (key === null) throw new DeadPoolError("its key is corrupt, or from before the tenant's key was replaced");
  lockMemory(key);
  return key;
}

export class KeptPool implements KeptHome {
  readonly id: string;
  readonly path: string;
  readonly filesPath: string;
  readonly parts: readonly Part[];
  readonly snapshot: Origin["snapshot"];
  readonly key: Uint8Array;
  readonly protection: BlockProtection;
  /** Called when hold() has first taken the pool. */
  onHeld = (): void => {};
  readonly #hold: PoolHold;
  #closing: Promise<void> | null = null;
  #isReported = false;

  private constructor(path: string, parts: readonly Part[], snapshot: Origin["snapshot"], key: Uint8Array, hold: PoolHold) {
    this.id = basename(path);
    this.path = path;
    this.filesPath = join(path, "files");
    this.parts = parts;
    this.snapshot = snapshot;
    this.key = key;
    this.protection = protectionOf({ key });
    this.#hold = hold;
  }

  /**
   * Opens the pool at `link`, which may be a symbolic link. Returns null if it is not wanted, of another format, or under a newer key.
   * @throws DeadPoolError; Error if it is not trusted; a system error
   */
  static async open(link: string, isWanted: (record: KeptRecord) => boolean, keys: KeyRing): Promise<KeptPool | null> {
    const path = await realpath(link);
    const requireTrusted = async (names: readonly string[]): Promise<void> => {
      const reason = await reasonToDistrust(
        path,
        names.map((name) => join(path, name)),
      );
      if (reason !== null) throw new Error(reason);
    };
    await requireTrusted([RECORD_FILE, POOL_KEY_FILE]);
    const { record } = await readRecord(path);
    if (record?.content === undefined || !isWanted(record)) return null;
    await requireTrusted(record.content.parts.map(({ name }) => name));
    const hold = await PoolHold.open(path);
    let key: Uint8Array | null = null;
    try {
      key = await unlockKept(path, keys);
      return key && new KeptPool(path, record.content.parts, record.snapshot, key, hold);
    } finally {
      if (key === null) await hold.close();
    }
  }

  /** Whether the pool has this dataset. It needs no manifest, which may be corrupt. */
  has(name: DatasetName): boolean {
    return this.parts.some((part) => basename(part.name) === `${datasetId(name, this.key)}.manifest`);
  }

  health(): Promise<Health> {
    return healthOf(this.path, this.parts);
  }

  /** Closing the manifest closes the pool. @throws Error if it is unreadable; the pool then stays open */
  async openManifest(): Promise<Manifest> {
    const paths = this.parts.filter(({ name }) => name.startsWith("staging/")).map(({ name }) => join(this.path, name));
    for (const path of paths) {
      await using file = await open(path);
      await file.read(Buffer.alloc(HEADER_BYTES), 0, HEADER_BYTES, 0);
    }
    const manifest = new Manifest(paths.find((path) => path.endsWith(".manifest")) ?? "", this.key, "kept");
    if (!manifest.isComplete) {
      manifest.close();
      throw new Error(`${manifest.file}: is not complete`);
    }
    manifest.kept = this;
    manifest.closed.addEventListener("abort", () => void this.close());
    return manifest;
  }

  get isHeld(): boolean {
    return this.#hold.isTaken;
  }

  get isOwn(): boolean {
    return this.#hold.isOwner;
  }

  get isGone(): boolean {
    return this.#hold.isGone;
  }

  hold(): void {
    if (!this.isHeld) void this.take().then(this.onHeld);
  }

  /** Keeps the pool from being evicted. Resolves to false if it was deleted first. */
  take(): Promise<boolean> {
    return this.#hold.take();
  }

  report(): void {
    if (!this.#isReported) void reportFault(this.path);
    this.#isReported = true;
  }

  /** Destroys the keys at once. Never rejects. */
  close(): Promise<void> {
    this.key.fill(0);
    destroyBlockKey(this.protection);
    this.#closing ??= this.#hold.close().catch(() => undefined);
    return this.#closing;
  }
}
