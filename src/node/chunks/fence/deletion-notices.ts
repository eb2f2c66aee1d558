/**
 * Rule 6 of deletion-fence.ts. A notice is a record in the main store, deleting-TENANT.RANDOM, with one chunk name on each line. Its name is
 * used once, so a late request for it cannot affect another notice. A notice that stays by mistake only makes a recovery rename its chunks.
 */

import { discard } from "#common/discard.ts";
import { toNodeError } from "#node/metadata/tables/errors.ts";
import { parseChunkName } from "../chunk-names.ts";
import type { StoreRecords } from "../store-records.ts";

/** Notices that the store has failed to delete. Beyond this, no new one is posted, so a store that deletes nothing does not fill with them. */
const UNDELETED_MAX = 16;
const UNDELETED_RETRY_MS = 10_000;

type NoticeStore = Pick<StoreRecords, "create" | "delete" | "get" | "names">;

export class DeletionNotices {
  readonly #records: NoticeStore;
  readonly #prefix: string;
  readonly #undeleted = new Set<string>();

  constructor(records: NoticeStore, tenant: string) {
    this.#records = records;
    this.#prefix = `deleting-${tenant}.`;
  }

  /** Resolves when the store has a notice of these names. @returns a function that withdraws it, and never rejects @throws NodeError */
  async post(names: readonly string[]): Promise<() => Promise<void>> {
    const notice = this.#prefix + crypto.randomUUID();
    if (this.#undeleted.size >= UNDELETED_MAX) await Promise.all([...this.#undeleted].map((earlier) => this.#delete(earlier)));
    try {
      await this.#records.create(notice, Buffer.from(`${names.join("\n")}\n`));
    } catch (error) {
      const failure = toNodeError(error);
      // Only deletions can free a full store, so they go on with the ledger's protection alone.
      if (failure.code === "no_space") return async () => undefined;
      void this.#withdraw(notice);
      throw failure;
    }
    return () => this.#withdraw(notice);
  }

  #withdraw(notice: string): Promise<void> {
    return this.#delete(notice).catch((error: unknown) => {
      discard(error);
      this.#undeleted.add(notice);
      setTimeout(() => this.#withdraw(notice), UNDELETED_RETRY_MS).unref();
    });
  }

  async #delete(notice: string): Promise<void> {
    await this.#records.delete(notice);
    this.#undeleted.delete(notice);
  }

  /** By chunk id, the highest name number that the store may still delete. @throws NodeError, and the system's errors */
  async read(): Promise<Map<string, number>> {
    const numbers = new Map<string, number>();
    for (const notice of await this.#records.names(this.#prefix)) {
      // Such a notice belongs to another tenant, whose name continues with a dot.
      if (notice.includes(".", this.#prefix.length)) continue;
      for (const line of Buffer.from((await this.#records.get(notice)) ?? [])
        .toString()
        .split("\n")) {
        const name = parseChunkName(line);
        if (name !== null) numbers.set(name.id, Math.max(name.number, numbers.get(name.id) ?? 0));
      }
    }
    return numbers;
  }
}
