/** A placed tenant (chunks/placement) stays in its store when the main store moves. A directory cannot record that, so it gets the chunks. */
import { requireExclusiveCreate } from "#node/chunks/placement/place-tenant.ts";
import { proposeRecord, readRecord } from "#node/chunks/placement/record.ts";
import { TenantPlaces } from "#node/chunks/placement/tenant-places.ts";
import { objectsIn, type RawChunks, type RawStore } from "./raw-store.ts";

/** Calls throw Error, in one line, and NodeError. */
export class PlacedTenants implements AsyncDisposable {
  readonly #source: RawStore;
  readonly #target: RawStore;
  readonly #places: TenantPlaces | null;

  constructor(source: RawStore, target: RawStore, accessFile: string, cluster: string) {
    this.#source = source;
    this.#target = target;
    this.#places = source.place && new TenantPlaces(source.place, accessFile, cluster);
  }

  async #storeOf(tenant: string): Promise<{ chunks: string; token: string } | null> {
    return this.#source.place && ((await readRecord(this.#source.place, tenant))?.store ?? null);
  }

  /** The chunks of those tenants that move. */
  async sourcesOf(tenants: readonly string[]): Promise<Map<string, RawChunks>> {
    const sources = new Map<string, RawChunks>();
    for (const tenant of tenants) {
      if (this.#places === null || (await this.#storeOf(tenant)) === null) sources.set(tenant, this.#source.of(tenant));
      else if (this.#target.place === null) sources.set(tenant, objectsIn(await this.#places.of(tenant), tenant));
    }
    return sources;
  }

  /** Records in the target where these tenants' chunks are. */
  async carry(tenants: Iterable<string>): Promise<void> {
    const { place, name } = this.#target;
    if (place === null) return;
    for (const tenant of tenants) {
      const store = await this.#storeOf(tenant);
      if (store !== null) await requireExclusiveCreate(place, name);
      const there = store === null ? await readRecord(place, tenant) : await proposeRecord(place, tenant, { store });
      if (there?.store?.token !== store?.token)
        throw new Error(`${name}: places tenant ${tenant} in another store than it has now; give an empty prefix or namespace`);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#places?.close();
  }
}
