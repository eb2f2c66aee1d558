/** The keys derived from one epoch's data key. key-ring.ts shows the whole hierarchy. */

import { createSecretKey, type KeyObject } from "node:crypto";
import { HmacSha256, hkdf32, hkdfExpand32, hkdfExtract, hkdfOnce } from "./hmac.ts";
import { IntegrityError } from "./integrity-error.ts";
import { sharedCopy } from "./key-wrap.ts";

export const DATA_KEY_BYTES = 32;
/** The epoch whose name keys hash all names of a namespace. */
export const FIRST_EPOCH = 1;
/** Epochs are u32 in every sealed format. */
const EPOCH_MAX = 2 ** 32 - 1;
/** HKDF info labels. A changed format gets a new label, so that no key ever serves two formats. */
export const KeyLabel = {
  chunkTag: "kiseki/v2/chunk-tag",
  chunkId: "kiseki/v2/chunk-id",
  chunk: "kiseki/v1/chunk",
  name: "kiseki/v1/name",
  xattrName: "kiseki/v1/xattr-name",
  record: "kiseki/v2/record",
  rootFileId: "kiseki/v2/root-file-id",
  renamedNamespaces: "kiseki/v1/renamed-namespaces",
  rootSecret: "kiseki/v3/root-secret",
  epochMac: "kiseki/v3/epoch-mac",
  namespaceSecret: "kiseki/v3/namespace-secret",
  readSecret: "kiseki/v3/read-secret",
  namespaceIds: "kiseki/v3/namespace-ids",
  namespaceData: "kiseki/v3/namespace-data",
  grant: "kiseki/v3/grant",
} as const;
const CHUNK_LABEL = Buffer.from(`${KeyLabel.chunk}\0`);
export type KeyLabelName = (typeof KeyLabel)[keyof typeof KeyLabel];

/** @throws RangeError for an invalid epoch */
export function checkEpoch(epoch: number): void {
  if (!Number.isInteger(epoch) || epoch < FIRST_EPOCH || epoch > EPOCH_MAX) {
    throw new RangeError(`epoch: expected an integer from ${FIRST_EPOCH} to ${EPOCH_MAX}, got ${epoch}`);
  }
}

/** label 0x00 namespace. Labels and namespace names hold no zero byte, so no two infos are equal. */
export function namespaceInfo(label: KeyLabelName, namespace: string): Uint8Array {
  return new TextEncoder().encode(`${label}\0${namespace}`);
}

export class EpochKeys {
  readonly epoch: number;
  /** The namespace of these keys, or null in a tenant epoch. */
  readonly namespace: string | null;
  readonly #dataKey: Uint8Array;
  readonly #root: HmacSha256;
  readonly #idKeys: { readonly tag: KeyObject; readonly id: HmacSha256 } | null = null;

  /**
   * @param dataKey 32 bytes; kept, and zeroed by wipe().
   * @param idKey derives the keys of chunk ids. null: these keys only open chunks.
   */
  constructor(epoch: number, dataKey: Uint8Array, idKey: Uint8Array | null = dataKey, namespace: string | null = null) {
    checkEpoch(epoch);
    if (dataKey.length !== DATA_KEY_BYTES) throw new RangeError(`data key: expected ${DATA_KEY_BYTES} bytes, got ${dataKey.length}`);
    this.epoch = epoch;
    this.namespace = namespace;
    this.#dataKey = dataKey;
    const prk = hkdfExtract(new Uint8Array(0), dataKey);
    this.#root = new HmacSha256(prk);
    prk.fill(0);
    if (idKey === null) return;
    const tagKey = hkdf32(idKey, new Uint8Array(0), Buffer.from(KeyLabel.chunkTag));
    const hashKey = hkdf32(idKey, new Uint8Array(0), Buffer.from(KeyLabel.chunkId));
    this.#idKeys = { tag: createSecretKey(tagKey), id: new HmacSha256(hashKey) };
    tagKey.fill(0);
    hashKey.fill(0);
  }

  get #ids(): { readonly tag: KeyObject; readonly id: HmacSha256 } {
    if (this.#idKeys === null) throw new IntegrityError("the grant is read-only, and has no key for new chunks");
    return this.#idKeys;
  }

  /** HKDF-SHA256 of the data key with an empty salt: 32 bytes. */
  derive(info: Uint8Array): Uint8Array {
    return hkdfExpand32(this.#root, info);
  }

  /** AES-256 key of the GMAC tags of a chunk's blocks. Such a tag is never stored, sent or logged: see chunk-seal.ts. */
  get chunkTag(): KeyObject {
    return this.#ids.tag;
  }

  /** Hashes the tags of a chunk's blocks to its id. */
  get chunkId(): HmacSha256 {
    return this.#ids.id;
  }

  /**
   * The AES-256 key of one chunk. `header` is the chunk's clear header: with it in the info, a chunk that is ever written with
   * another header (a new format) gets another key, and no nonce is used twice under one key.
   */
  chunkKey(chunkId: Uint8Array, header: Uint8Array): KeyObject {
    const raw = hkdfOnce(this.#dataKey, chunkId, CHUNK_LABEL, header);
    const key = createSecretKey(raw);
    raw.fill(0);
    return key;
  }

  /** Copies the data key into shared memory, for a Worker. */
  exportKey(): Uint8Array {
    return sharedCopy(this.#dataKey);
  }

  wipe(): void {
    this.#dataKey.fill(0);
  }
}
