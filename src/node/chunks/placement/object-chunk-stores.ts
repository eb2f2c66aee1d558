import { discard } from "#common/discard.ts";
import { type ChunkNames, parseChunkName } from "../chunk-names.ts";
import type { ChunkStore, ChunkStores } from "../chunk-store.ts";
import { CachedObjects } from "../disk-cache/cached-objects.ts";
import type { ChunkCache } from "../disk-cache/chunk-cache.ts";
import { joinPages, pagesOfParts } from "../listing.ts";
import { DeletionPace, discardObjects } from "../objects/delete-objects.ts";
import { LimitedObjects } from "../objects/limited-objects.ts";
import { ObjectChunkStore } from "../objects/object-chunk-store.ts";
import { type ObjectDirectory, objectPages } from "../objects/object-directory.ts";
import type { ObjectPlace } from "../objects/object-place.ts";
import { StoreSlots } from "../objects/store-slots.ts";
import { timedObjects } from "../objects/timed-objects.ts";
import type { StoreRecords } from "../store-records.ts";
import { PlacedObjects } from "./placed-objects.ts";
import type { TenantPlaces } from "./tenant-places.ts";

/** Objects of a shredded tenant that are listed, and then deleted. */
const REMOVED_TOGETHER = 8_000;

export class ObjectChunkStores implements ChunkStores {
  /** Set by a node or a command. A write fails unless the place is the cluster's. */
  records: StoreRecords | undefined;
  readonly #place: ObjectPlace;
  readonly #cache: ChunkCache | null;
  readonly #places: TenantPlaces | null;
  readonly #slots = new StoreSlots();
  readonly #promised = { bytes: 0 };

  /** `cache` is null to read the store directly. `places` is null if all tenants are in `place`. */
  constructor(place: ObjectPlace, cache: ChunkCache | null, places: TenantPlaces | null = null) {
    this.#places = places;
    this.#place = place;
    this.#cache = cache;
  }

  #limited(place: ObjectPlace, tenant: string): ObjectDirectory {
    return new LimitedObjects(timedObjects(place.objects(tenant)), this.#slots.tenant(place));
  }

  /** Until the tenant's store is known, `space` is that of the main one. */
  #placed(tenant: string): { objects: ObjectDirectory; space: ObjectPlace["space"] } {
    const places = this.#places;
    let place = this.#place;
    let objects = this.#limited(place, tenant);
    const space = () => place.space();
    if (places === null) return { objects, space };
    const find = async (): Promise<ObjectDirectory> => {
      const found = await places.of(tenant);
      if (found !== place) [place, objects] = [found, this.#limited(found, tenant)];
      return objects;
    };
    // Start the lookup for `space`, which cannot wait. A failure recurs at the next chunk access.
    find().catch(discard);
    return { objects: new PlacedObjects(find, objects, () => places.presenceOf(tenant)), space };
  }

  of(tenant: string, names?: ChunkNames): ChunkStore {
    const { objects, space } = this.#placed(tenant);
    const cached = this.#cache === null ? objects : new CachedObjects(objects, this.#cache, tenant);
    return new ObjectChunkStore(cached, { promised: this.#promised, space }, objects, names);
  }

  async remove(tenant: string, stop: AbortSignal): Promise<void> {
    const { objects } = this.#placed(tenant);
    const pace = new DeletionPace();
    const pages = pagesOfParts((part) => objectPages(objects, part), { stop });
    for await (const found of joinPages(pages, REMOVED_TOGETHER)) {
      // The tenant's RADOS namespace may be where another place has its marks.
      const names = found.map(({ name }) => name).filter((name) => parseChunkName(name) !== null);
      await discardObjects(objects, names, pace, stop);
    }
  }

  async close(): Promise<void> {
    this.#cache?.close();
    await Promise.all([this.#places?.close(), this.#place.close()]);
  }
}
