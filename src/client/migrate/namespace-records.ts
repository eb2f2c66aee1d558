/** One namespace during a migration: its records are in format 1 or in the current format, and the first byte of each says which. */

import { FIRST_EPOCH } from "#client/crypto/epoch-keys.ts";
import { FILE_ID_BYTES, type FileId } from "#client/crypto/file-id.ts";
import { HmacSha256 } from "#client/crypto/hmac.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { openRecord, sealRecord } from "#client/crypto/record-seal.ts";
import { RecordFormatError } from "#client/fs/records/inode-record.ts";
import { type KeyedRecord, pages } from "#client/fs/rewrite/rewrite-tools.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { COMMIT_ITEMS_MAX, ROOT_INO } from "#common/protocol/limits.ts";
import type { Check, Put } from "#common/protocol/messages.ts";
import { inodeOfKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { Format1Records, isFormat1 } from "./format1/records.ts";
import type { MigrationSession } from "./migration-session.ts";

/** Each replaced record takes a check and a put. */
export const RECORDS_PER_COMMIT = COMMIT_ITEMS_MAX / 2;
const FILE_ID_LABEL = "kiseki/v2/migrated-file-id";

/** The new content of a stored record. */
export interface Replacement extends KeyedRecord {
  readonly plaintext: Uint8Array;
  readonly chunks?: Uint8Array[];
}

export interface MigrationContext {
  readonly session: MigrationSession;
  readonly ring: KeyRing;
  readonly stop: AbortSignal;
  /** Throws unless corruption is accepted. */
  readonly onCorrupt: (namespace: string, inode: number, what: string) => void;
}

export class NamespaceRecords {
  readonly context: MigrationContext;
  readonly name: string;
  readonly #keys: NamespaceKeys;
  readonly #format1: Format1Records;
  readonly #fileIds: HmacSha256;

  constructor(context: MigrationContext, name: string) {
    this.context = context;
    this.name = name;
    this.#keys = context.ring.namespace(name);
    this.#format1 = new Format1Records(context.ring, name);
    this.#fileIds = new HmacSha256(context.ring.epoch(FIRST_EPOCH).derive(Buffer.from(`${FILE_ID_LABEL}\0${name}`)));
  }

  /**
   * An inode's file id. It is derived from the inode number, which format 1 never reused. An inode and its names get the same id in any
   * order and in any run.
   */
  fileId(ino: number): FileId {
    return ino === ROOT_INO ? this.#keys.rootFileId : byteText(this.#fileIds.digestShared(inodePrefix(ino)), 0, FILE_ID_BYTES);
  }

  /** All records of one key kind, in key order. */
  async *scan(kind: number): AsyncGenerator<KeyedRecord> {
    const { session, stop } = this.context;
    for await (const page of pages(
      { calls: session, shard: { name: this.#keys.namespace }, stop },
      Uint8Array.of(kind),
      Uint8Array.of(kind + 1),
    ))
      yield* page;
    // pages() ends early without an error.
    stop.throwIfAborted();
  }

  /** Decrypts and decodes a record of either format. null: it is corrupt, and that was accepted. */
  read<T>({ key, record }: KeyedRecord, what: string, decode: (plaintext: Buffer) => T): T | null {
    const ino = inodeOfKey(key);
    try {
      if (isFormat1(record)) return decode(this.#format1.open(key, record));
      return decode(Buffer.from(openRecord(this.#keys, key, record.link, this.fileId(ino), record.value)));
    } catch (error) {
      if (!(error instanceof IntegrityError || error instanceof RecordFormatError)) throw error;
      this.context.onCorrupt(this.name, ino, `${what} is corrupt`);
      return null;
    }
  }

  /** Replaces records in one atomic, durable commit. @throws ConflictError */
  async replace(replacements: readonly Replacement[]): Promise<void> {
    if (replacements.length === 0) return;
    const checks = replacements.map(({ key, record }): Check => ({ kind: "version", key, version: record.version }));
    const puts = replacements.map(({ key, record: { link }, plaintext, chunks = [] }): Put => {
      return { key, link, chunks, value: sealRecord(this.#keys, key, link, this.fileId(inodeOfKey(key)), plaintext) };
    });
    await this.context.session.commit(this.name, { checks, puts });
  }
}
