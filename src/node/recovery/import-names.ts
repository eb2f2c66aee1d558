/** Carries the ledger of the deletion fence (../chunks/fence/deletion-fence.ts) from a data directory into etcd. */
import { namesByNumber } from "#node/chunks/chunk-names.ts";
import type { ChunkStore, ChunkStores } from "#node/chunks/chunk-store.ts";
import { type LedgerContent, readLedger } from "#node/chunks/fence/own-ledger.ts";
import { recoverNames } from "#node/chunks/fence/recover-names.ts";
import type { StoreRecords } from "#node/chunks/store-records.ts";
import type { Change } from "#node/cluster/etcd/messages.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

export class ImportedNames {
  readonly #directory: DataDirectory;
  readonly #original: StoreRecords | null;
  readonly #stop: AbortSignal;
  readonly #recovered = new Map<string, ReadonlyMap<string, number>>();

  /** `original` has the records of the cluster's store, if the directory was restored and so may not know all that happened there. */
  constructor(directory: DataDirectory, original: StoreRecords | null, stop: AbortSignal) {
    this.#directory = directory;
    this.#original = original;
    this.#stop = stop;
  }

  /** @throws NodeError, and the reason of `stop` */
  async storeOf(stores: ChunkStores, tenant: string): Promise<ChunkStore> {
    if (this.#original !== null) this.#recovered.set(tenant, await recoverNames(stores, this.#original, tenant, this.#stop));
    const { numbers } = this.#ledgerOf(tenant);
    return stores.of(
      tenant,
      namesByNumber((id) => numbers.get(id)),
    );
  }

  /** The tenant's keys in etcd. Call it after storeOf. */
  changesOf(tenant: string): Change[] {
    const { marks, numbers } = this.#ledgerOf(tenant);
    return [
      ...marks.map((id) => ({ put: Key.deleting(tenant, id), value: "" })),
      ...[...numbers].map(([id, number]) => ({ put: Key.renamed(tenant, id), value: String(number) })),
    ];
  }

  #ledgerOf(tenant: string): LedgerContent {
    const own = readLedger(this.#directory.chunkNames, tenant);
    const raised = new Map([...(this.#recovered.get(tenant) ?? [])].filter(([id, number]) => number > (own.numbers.get(id) ?? 0)));
    return { marks: own.marks.filter((id) => !raised.has(id)), numbers: new Map([...own.numbers, ...raised]) };
  }
}
