/**
 * Probes a remote chunk store, because an idle node would not otherwise notice an outage.
 *
 * It requests a nonexistent chunk, or checks a shared directory's permissions. It writes nothing.
 */

import { access, constants } from "node:fs/promises";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import type { ChunkStore, ChunkStores } from "#node/chunks/chunk-store.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { SharedDirectory } from "#node/chunks/shared-directory.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

/** Between two probes. S3 charges for each: this makes half a million a month. */
const PAUSE_MS = 5_000;
/** A store's client retries for much longer, while applications on mounts already hang. */
const RESPONSE_TIMEOUT_MS = 8_000;
/** The reason goes into etcd, and into one line of a status. */
const REASON_MAX_LENGTH = 160;
/** No tenant can have this name. */
const PROBE_TENANT = "_probe";

type Tenants = ReadonlyMap<string, { readonly chunks: ChunkStore }>;
/** Rejects when the store can't be used. */
type Check = () => Promise<void>;

/** For a directory that the nodes of a cluster share. */
function directoryCheck(shared: SharedDirectory): Check {
  return () => access(shared.path, constants.R_OK | constants.W_OK).then(() => shared.require());
}

/**
 * Looks up a nonexistent chunk in each tenant's store in turn, since access may differ. It stays on a failing store until that responds.
 */
function objectStoreCheck(stores: ChunkStores, tenants: Tenants): Check {
  const common = stores.of(PROBE_TENANT);
  let turn = 0;
  return async () => {
    const store = [...tenants.values()][turn % (tenants.size + 1)]?.chunks ?? common;
    await store.exists(crypto.getRandomValues(new Uint8Array(CHUNK_ID_BYTES)));
    turn++;
  };
}

/** null: the chunks are on the node's own disk. */
export function probeFor(directory: DataDirectory, stores: ChunkStores, tenants: Tenants, logger: Logger): StoreProbe | null {
  const shared = SharedDirectory.of(directory);
  if (shared !== null) return new StoreProbe(directoryCheck(shared), logger);
  return readPlace(directory.chunksPlace) === null ? null : new StoreProbe(objectStoreCheck(stores, tenants), logger);
}

export class StoreProbe {
  readonly #check: Check;
  readonly #logger: Logger;
  #failure: string | null = null;

  constructor(check: Check, logger: Logger) {
    this.#check = check;
    this.#logger = logger;
  }

  /** Why the last probe failed; null: it did not. */
  get failure(): string | null {
    return this.#failure;
  }

  /** Probes until `stop`, one at a time, so that requests don't pile up at a store that hangs. Never rejects. */
  async run(stop: AbortSignal): Promise<void> {
    while (!stop.aborted) {
      const late = setTimeout(() => this.#found(`no response within ${RESPONSE_TIMEOUT_MS / 1_000} s`), RESPONSE_TIMEOUT_MS).unref();
      const failure = await this.#check().then(
        () => null,
        (error: unknown) => messageOf(error).slice(0, REASON_MAX_LENGTH),
      );
      clearTimeout(late);
      if (stop.aborted) return;
      this.#found(failure);
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS).unref());
    }
  }

  #found(failure: string | null): void {
    if (failure !== null && this.#failure === null) this.#logger.error({ reason: failure }, "the chunk store can't be reached");
    if (failure === null && this.#failure !== null) this.#logger.info({}, "the chunk store is reachable again");
    this.#failure = failure;
  }
}
