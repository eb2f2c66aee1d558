/** Re-encrypts directory entries. Each keeps its record key, which is a hash of its name under the first epoch's key. */
import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { Check } from "#common/protocol/messages.ts";
import { inodeKey, inodeOfKey } from "#common/protocol/model/record-keys.ts";
import type { PlainPut } from "../shard/change.ts";
import { commitMoved, isOldRecord, type KeyedRecord, type RewriteTools } from "./rewrite-tools.ts";

/** Entries per delta. They are batched because each delta recalls the leases on its directories. */
const ENTRIES_PER_DELTA = 256;

export class NameRewriter {
  readonly #tools: RewriteTools;
  /** The last directory fetched, as entries arrive grouped by directory. `fileId` is null if it is missing or corrupt. */
  #directory: { readonly number: number; readonly fileId: FileId | null } = { number: 0, fileId: null };

  constructor(tools: RewriteTools) {
    this.#tools = tools;
  }

  /** Re-encrypts the entries of earlier epochs. @throws NodeError, TransportError, FsError */
  async rewrite(page: readonly KeyedRecord[]): Promise<void> {
    const old = page.filter(({ record }) => isOldRecord(this.#tools.keys, record));
    for (let at = 0; at < old.length && !this.#tools.stop.aborted; at += ENTRIES_PER_DELTA) {
      await this.#commit(await this.#open(old.slice(at, at + ENTRIES_PER_DELTA)));
    }
  }

  async #open(entries: readonly KeyedRecord[]): Promise<{ put: PlainPut; check: Check }[]> {
    const { keys, skipped } = this.#tools;
    const opened: { put: PlainPut; check: Check }[] = [];
    for (const { key, record } of entries) {
      const directory = inodeOfKey(key);
      const fileId = await this.#fileIdOf(directory);
      try {
        if (fileId === null) throw new IntegrityError("the directory's attributes can't be read");
        const plaintext = openRecord(keys, key, record.link, fileId, record.value);
        opened.push({
          put: { key, fileId, link: record.link, chunks: [], plaintext },
          check: { kind: "version", key, version: record.version },
        });
      } catch (error) {
        if (!(error instanceof IntegrityError)) throw error;
        skipped.set(directory, "damaged");
      }
    }
    return opened;
  }

  async #commit(entries: { put: PlainPut; check: Check }[]): Promise<void> {
    for (let left = entries; left.length > 0;) {
      const result = await commitMoved(this.#tools, { checks: left.map(({ check }) => check), puts: left.map(({ put }) => put) });
      if (result?.ok !== false) return;
      // The entries whose checks failed were changed or removed meanwhile. The next pass retries them.
      const failed = new Set(result.failed);
      left = left.filter(({ put, check }) => {
        if (failed.has(check)) this.#tools.skipped.set(inodeOfKey(put.key), "busy");
        return !failed.has(check);
      });
    }
  }

  /** The file id to which a directory's entries are bound. Decrypting an entry authenticates it. */
  async #fileIdOf(number: number): Promise<FileId | null> {
    if (number === ROOT_INO) return this.#tools.shard.rootFileId;
    if (this.#directory.number === number) return this.#directory.fileId;
    const { calls, keys } = this.#tools;
    const { response } = await calls.call("get", { ns: keys.namespace, keys: [inodeKey(number)] });
    let fileId: FileId | null = null;
    try {
      const record = response.records[0] ?? null;
      if (record !== null) fileId = carriedFileId(record.value);
    } catch (error) {
      if (!(error instanceof IntegrityError)) throw error;
    }
    this.#directory = { number, fileId };
    return fileId;
  }
}
