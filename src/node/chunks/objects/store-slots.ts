/**
 * Limits a process's requests to its object stores. Transfers, lookups and upkeep (deletions and listings) have separate slots, so that none
 * starves another. So has each store, because one may hang.
 *
 * Bun sends 256 HTTP requests at a time, and queues the rest while their timeouts run. The slots of one store add up to less.
 *
 * The slots that one tenant cannot take are reserved for tenants with fewer than 16 requests of that kind.
 */
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { DiskSlots, type TenantSlots } from "#node/disk/disk-slots.ts";
import { TRAILER_BYTES } from "../trailer.ts";
import type { ObjectPlace } from "./object-place.ts";

const WHOLE_BYTES = SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES;
/** Slots of each kind that a tenant gets whatever the others do, unless several need theirs at once. */
const SHARE = 16;
/** The limit is twice the 64 idle connections that Bun keeps. More would open and close connections all the time. */
const LENT_TRANSFERS_MAX = 128;
/** The 64 chunks of a written stream, and some reads concurrently with it. */
const LENT_WHOLE_CHUNKS_MAX = 72;
const LENT_LOOKUPS_MAX = 40;
const LENT_UPKEEP_MAX = 32;
/** With this many requests to all stores together, no slot is lent. The rest of Bun's 256 is for the shares. */
const LENT_REQUESTS_MAX = LENT_TRANSFERS_MAX + LENT_LOOKUPS_MAX + LENT_UPKEEP_MAX;

type Kinds<T> = Readonly<Record<"transfers" | "lookups" | "upkeep", T>>;
export type RequestSlots = Kinds<TenantSlots>;

export class StoreSlots {
  readonly #stores = new Map<ObjectPlace, Kinds<DiskSlots>>();

  /** Slots for one more tenant of `place`. */
  tenant(place: ObjectPlace): RequestSlots {
    const store = this.#stores.get(place) ?? newSlots();
    this.#stores.set(place, store);
    const mayBorrow = (): boolean => this.#mayLend();
    return {
      transfers: store.transfers.tenant(mayBorrow),
      lookups: store.lookups.tenant(mayBorrow),
      upkeep: store.upkeep.tenant(mayBorrow),
    };
  }

  #mayLend(): boolean {
    let requests = 0;
    for (const { transfers, lookups, upkeep } of this.#stores.values()) requests += transfers.used + lookups.used + upkeep.used;
    return requests < LENT_REQUESTS_MAX;
  }
}

function newSlots(): Kinds<DiskSlots> {
  const bytes = { max: (LENT_WHOLE_CHUNKS_MAX + SHARE) * WHOLE_BYTES, lentMax: LENT_WHOLE_CHUNKS_MAX * WHOLE_BYTES };
  return {
    transfers: new DiskSlots(LENT_TRANSFERS_MAX + SHARE, SHARE, bytes),
    lookups: new DiskSlots(LENT_LOOKUPS_MAX + SHARE, SHARE),
    upkeep: new DiskSlots(LENT_UPKEEP_MAX + SHARE, SHARE),
  };
}
