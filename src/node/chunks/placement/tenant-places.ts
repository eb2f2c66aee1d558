/** Opens each tenant's store on demand, so that an unreachable one blocks neither the node's start nor other tenants. */

import { hedge } from "#common/async/hedge.ts";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ObjectPlace } from "../objects/object-place.ts";
import { requireOwner } from "../objects/owner-mark.ts";
import { openPlace } from "../open-place.ts";
import { readAccess } from "./access-file.ts";
import { type PlacementRecord, proposeRecord, readRecord, requireToken } from "./record.ts";
import { SHARED_READS, StorePresence } from "./store-presence.ts";

/** The main store has no space for the tenant's record. Its existing chunks are there, but no more may be stored. */
export class Undecided extends NodeError {}

export class TenantPlaces {
  readonly #main: ObjectPlace;
  readonly #accessFile: string;
  readonly #byTenant = new Map<string, Promise<ObjectPlace>>();
  /** The open stores, by address and access: tenants in one store share its connections. */
  readonly #opened = new Map<string, Promise<ObjectPlace>>();
  readonly mainPresence: StorePresence;
  /** The presence checks of the tenants in other stores. */
  readonly #presences = new Map<string, StorePresence>();
  #isClosed = false;

  constructor(main: ObjectPlace, accessFile: string, cluster: string) {
    this.mainPresence = new StorePresence(() => requireOwner(main, cluster));
    this.#main = main;
    this.#accessFile = accessFile;
  }

  /** A tenant that was not placed is in the main store from now on. @throws NodeError, Undecided; the next call tries again */
  of(tenant: string): Promise<ObjectPlace> {
    return once(this.#byTenant, tenant, () =>
      this.#find(tenant).catch((error: unknown) => {
        throw error instanceof Error && !(error instanceof NodeError) ? new NodeError("io", error.message, { cause: error }) : error;
      }),
    );
  }

  /** The presence check of the tenant's store, once `of` has found it. */
  presenceOf(tenant: string): StorePresence {
    return this.#presences.get(tenant) ?? this.mainPresence;
  }

  async #placeInMain(tenant: string): Promise<PlacementRecord> {
    await this.mainPresence.requireNow();
    return await proposeRecord(this.#main, tenant, { store: null }).catch((error: unknown) => {
      throw error instanceof NodeError && error.code === "no_space" ? new Undecided(error.code, error.message) : error;
    });
  }

  async #find(tenant: string): Promise<ObjectPlace> {
    const { store } = (await hedge(() => readRecord(this.#main, tenant), SHARED_READS)) ?? (await this.#placeInMain(tenant));
    if (store === null) return this.#main;
    const access = readAccess(this.#accessFile).get(tenant);
    if (access === undefined)
      throw new Error(
        `this node has no access settings for ${store.chunks}; run again: kiseki tenant place ${tenant} --chunks ${store.chunks} ...`,
      );
    if (this.#isClosed) throw new Error("the node is stopping");
    const place = await once(this.#opened, JSON.stringify([store.chunks, access]), () => openPlace(store.chunks, access));
    const presence = new StorePresence(() => requireToken(place, tenant, store));
    await presence.requireNow();
    this.#presences.set(tenant, presence);
    return place;
  }

  /** Closes all but the main store. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all([...this.#opened.values()].map((place) => place.then((opened) => opened.close()).catch(discard)));
  }
}

/** Failures are not remembered. */
function once<T>(known: Map<string, Promise<T>>, key: string, make: () => Promise<T>): Promise<T> {
  let made = known.get(key);
  if (made === undefined) {
    made = make();
    known.set(key, made);
    made.catch((error: unknown) => {
      discard(error);
      known.delete(key);
    });
  }
  return made;
}
