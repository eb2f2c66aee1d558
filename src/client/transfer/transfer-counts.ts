/** A thread's transfer counters, in shared memory that the main thread reads directly. */
import { FABRIC_PROVIDERS } from "#common/protocol/fabric/providers.ts";

const FIELDS = ["fabricTransfers", "fabricBytes", "fallbacks", "tlsTransfers", "tlsBytes", "otherNodes", "detours", "openPaths"] as const;
type Field = (typeof FIELDS)[number];
/** The index of the value after the counters, which is the position of the provider in FABRIC_PROVIDERS, plus one. */
const PROVIDER_AT = FIELDS.length;
/** The index of the last value, which is 1 while a path uses TLS because its fabric has failed. */
const FAILED_PATH_AT = PROVIDER_AT + 1;

/**
 * The totals of the counters. fallbacks: fabric transfers repeated over TLS. otherNodes: transfers served by a chunk server other than the
 * owner's process. detours: transfers that such a server could not serve. openPaths: 1 while a fabric is in use.
 */
export type TransferTotals = Record<Field, number>;

export class TransferCounts {
  readonly memory: SharedArrayBuffer;
  readonly #values: Float64Array;

  constructor(memory = new SharedArrayBuffer((FAILED_PATH_AT + 1) * Float64Array.BYTES_PER_ELEMENT)) {
    this.memory = memory;
    this.#values = new Float64Array(memory);
  }

  byFabric(bytes: number, isByOtherNode: boolean): void {
    if (isByOtherNode) this.#add("otherNodes", 1);
    this.#add("fabricTransfers", 1);
    this.#add("fabricBytes", bytes);
  }

  byTls(bytes: number): void {
    this.#add("tlsTransfers", 1);
    this.#add("tlsBytes", bytes);
  }

  byOtherNode(bytes: number): void {
    this.byTls(bytes);
    this.#add("otherNodes", 1);
  }

  wentRound(): void {
    this.#add("detours", 1);
  }

  fellBack(): void {
    this.#add("fallbacks", 1);
  }

  set isOpen(isOpen: boolean) {
    this.#values[FIELDS.indexOf("openPaths")] = isOpen ? 1 : 0;
  }

  get hasFailedPath(): boolean {
    return this.#values[FAILED_PATH_AT] === 1;
  }

  set hasFailedPath(hasFailedPath: boolean) {
    this.#values[FAILED_PATH_AT] = hasFailedPath ? 1 : 0;
  }

  /** The provider of the thread's newest path. null: it has had none. */
  get provider(): string | null {
    return FABRIC_PROVIDERS[(this.#values[PROVIDER_AT] ?? 0) - 1]?.name ?? null;
  }

  set provider(provider: string) {
    this.#values[PROVIDER_AT] = FABRIC_PROVIDERS.findIndex(({ name }) => name === provider) + 1;
  }

  #add(field: Field, count: number): void {
    const at = FIELDS.indexOf(field);
    this.#values[at] = (this.#values[at] ?? 0) + count;
  }

  get(field: Field): number {
    return this.#values[FIELDS.indexOf(field)] ?? 0;
  }
}

export function sumCounts(all: Iterable<TransferCounts>): TransferTotals {
  const totals = Object.fromEntries(FIELDS.map((field) => [field, 0])) as TransferTotals;
  for (const counts of all) for (const field of FIELDS) totals[field] += counts.get(field);
  return totals;
}
