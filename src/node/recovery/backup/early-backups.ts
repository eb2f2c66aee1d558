/**
 * Garbage collection spares the chunks that the metadata backup needs (references/backup-needs.ts) until the next backup. That backup comes
 * ahead of the interval only if their space is needed, if they exceed the backup's size, or if their amount is unknown.
 *
 * A full store has no space for a new backup before it has lost some garbage. Only then are chunks of the stored backup deleted, and a new
 * backup follows at once.
 */
import { MIB } from "#common/protocol/limits.ts";
import type { BackupRenewal } from "#node/maintenance/disposal.ts";
import type { EngineShard } from "#node/metadata/engine.ts";
import { unlessUnreadable } from "#node/space/chunk-recount.ts";
import { SPARE_PART } from "#node/space/spare-share.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { type MetadataBackups, PAUSE_FACTOR } from "./metadata-backups.ts";

/** The least pause after a failure. It is short, because a deletion on a full store may have freed space for the backup. */
const RETRY_MS = 10_000;
/** Less garbage than this is not worth the requests of a backup, however small the databases are. */
const WORTHWHILE_MIN_BYTES = 64 * MIB;
/** Collections count the waiting chunks again, and this many take about 0.1 s. */
const WAITING_CHUNKS_MAX = 16_384;
/** Space counts as needed for this long after a refused write, which gives its user the time to delete something. */
const REFUSAL_VALID_MS = 600_000;
/** No session has this id, so all credits count as used space. */
const NO_SESSION = new Uint8Array();

interface Garbage {
  readonly chunks: number;
  readonly bytes: number;
}

const NONE: Garbage = { chunks: 0, bytes: 0 };

export class EarlyBackups implements BackupRenewal {
  readonly #backups: MetadataBackups;
  /** The performance.now() before which no early backup of the tenant starts; Infinity while one runs. */
  readonly #pausedUntilMs = new WeakMap<Tenant, number>();
  /** Tenants whose last early backup has released nothing. */
  readonly #stuck = new WeakSet<Tenant>();
  /** The garbage of each shard, and the state in which it was counted. Counting again would keep an unchanged shard open. */
  readonly #counted = new WeakMap<EngineShard, Garbage & { readonly state: string }>();

  constructor(backups: MetadataBackups) {
    this.#backups = backups;
  }

  /** Resolves when the tenant knows which chunks its backup needs. @throws the store's errors */
  load(tenant: Tenant): Promise<void> {
    return this.#backups.load(tenant);
  }

  /**
   * Call it before each collection. `isHurried`: a client waits for space.
   * @returns whether garbage waits for a backup that can be expected to succeed @throws NodeError, and the store's errors
   */
  async renewIfWorthwhile(tenant: Tenant, graceMs: number, isHurried: boolean): Promise<boolean> {
    const { backupNeeds, holds } = tenant;
    // The regular rounds repeat such a backup, which frees nothing until the corruption is gone.
    if (this.#backups.isHeldBack(tenant)) return false;
    // A tenant without garbage causes no request to the store.
    if (!this.#backups.isLoaded(tenant) && !holds.hasLoose && (await this.#waiting(tenant, Number.POSITIVE_INFINITY)).chunks === 0)
      return false;
    await this.load(tenant);
    if (backupNeeds.sinceMs === null) return false;
    const ageMs = backupNeeds.ageMs(Date.now());
    const waiting = await this.#waiting(tenant, ageMs);
    const isWaiting = waiting.chunks > 0 || (backupNeeds.needsUnlisted && holds.hasLoose);
    // Garbage that is younger than the grace period would stay after a backup too.
    const isDue = backupNeeds.isWaived || (isWaiting && ageMs >= graceMs && (isHurried || (await this.#isWorthwhile(tenant, waiting))));
    if (isDue && performance.now() >= (this.#pausedUntilMs.get(tenant) ?? 0)) void this.#backUp(tenant);
    return isWaiting && !this.#stuck.has(tenant);
  }

  /** Lets a sweep delete all of the present garbage. @returns false if the backup has failed, and still needs some @throws as `load` */
  async renew(tenant: Tenant): Promise<boolean> {
    const { backupNeeds } = tenant;
    await this.load(tenant);
    if (backupNeeds.sinceMs === null) return true;
    const isOutdated =
      backupNeeds.needsUnlisted || backupNeeds.isWaived || (await this.#waiting(tenant, backupNeeds.ageMs(Date.now()))).chunks > 0;
    return !isOutdated || (await this.#backUp(tenant));
  }

  async #isWorthwhile(tenant: Tenant, { chunks, bytes }: Garbage): Promise<boolean> {
    if (tenant.backupNeeds.needsUnlisted || chunks >= WAITING_CHUNKS_MAX) return true;
    if (bytes >= Math.max(WORTHWHILE_MIN_BYTES, this.#backups.storedBytes(tenant))) return true;
    if (performance.now() - tenant.space.lackedSpaceAtMs < REFUSAL_VALID_MS) return true;
    return bytes >= (await tenant.space.left(NO_SESSION)).freeBytes * SPARE_PART;
  }

  /** The chunks that have lost their last reference in a shard within `ageMs`. */
  async #waiting(tenant: Tenant, ageMs: number): Promise<Garbage> {
    const sum = { chunks: 0, bytes: 0 };
    for (const { shard } of await tenant.shards()) {
      const [garbage] = await unlessUnreadable(async () => [await this.#waitingIn(tenant, shard, ageMs)]);
      sum.chunks += garbage?.chunks ?? 0;
      sum.bytes += garbage?.bytes ?? 0;
    }
    return sum;
  }

  async #waitingIn({ backupNeeds }: Tenant, shard: EngineShard, ageMs: number): Promise<Garbage> {
    if (shard.isAtRest) return NONE;
    const { chargedBytes, countedBytes } = await shard.chunkSums();
    const state = `${backupNeeds.sinceMs} ${backupNeeds.needsAll} ${chargedBytes} ${countedBytes}`;
    const known = this.#counted.get(shard);
    if (known?.state === state) return known;
    const released = await shard.looseChunks(ageMs, WAITING_CHUNKS_MAX);
    // The later ones are counted when collections have deleted these.
    if (released.length === WAITING_CHUNKS_MAX) return NONE;
    const ids = (await shard.looseChunks(0, released.length + WAITING_CHUNKS_MAX)).slice(released.length);
    const rows = ids.length === 0 ? [] : await shard.chunkRows(ids);
    const garbage = { chunks: ids.length, bytes: rows.reduce((sum, { bytes }) => sum + (bytes ?? 0), 0) };
    this.#counted.set(shard, { ...garbage, state });
    return garbage;
  }

  /** @returns whether the store has a new and complete backup. Never rejects. */
  async #backUp(tenant: Tenant): Promise<boolean> {
    this.#pausedUntilMs.set(tenant, Number.POSITIVE_INFINITY);
    const { result, tookMs } = await this.#backups.backUpNow(tenant);
    this.#pausedUntilMs.set(tenant, performance.now() + Math.max(tookMs * PAUSE_FACTOR, result === "written" ? 0 : RETRY_MS));
    if (result === "failed") this.#stuck.add(tenant);
    else this.#stuck.delete(tenant);
    if (result === "full") tenant.backupNeeds.waive();
    return result === "written";
  }
}
