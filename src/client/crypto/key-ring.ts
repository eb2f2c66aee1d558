/**
 * A tenant's key hierarchy, and the entry to src/client/crypto.
 *
 *     KEK (credentials file)
 *      └ wraps (AES-KW, RFC 3394; the first epoch itself, later ones by a key derived from it)
 *        { "kskd", epoch u32, data key of 32 bytes }       48 bytes on the node for each epoch
 *         └ HKDF-SHA256, salt empty (for a chunk key: the chunk id), info = label, or label 0x00 namespace
 *            ├ chunk-tag, chunk-id key, chunk keys   of the tenant, so deduplication spans its namespaces
 *            └ name, xattr-name, record keys of one namespace; the record key of an inode has the inode number in its info too
 *
 * The epoch is wrapped with the key, so that a node cannot substitute one epoch's key for another's. Names are always hashed under the
 * first epoch, because a lookup must find an entry of any age. Everything else is sealed under the newest epoch.
 *
 * Later epochs have their own wrapping key, so that a running client can load a new epoch without keeping the KEK.
 *
 * Those are tenant epochs. From a tenant's first grant on, epochs are namespace epochs: each namespace has its own data key in place of the
 * tenant's (namespace-epochs.ts). grant-keys.ts has the keys of a grant.
 *
 * credentials.ts reads the KEK, and KeyRing.open unwraps the data keys with it. epoch-keys.ts and namespace-keys.ts derive the rest.
 * chunk-seal.ts and chunk-opener.ts encrypt and decrypt file content, record-seal.ts metadata, and name-hash.ts hides names.
 */
import { randomFillSync } from "node:crypto";
import { aeskw } from "@noble/ciphers/aes.js";
import { FIRST_NAMESPACE_EPOCH, isNamespaceEpoch } from "#common/protocol/model/namespace-epochs.ts";
import { lockMemory } from "#ffi/libc/protect.ts";
import type { ChunkKeyName } from "./chunk-seal.ts";
import { checkEpoch, DATA_KEY_BYTES, EpochKeys, FIRST_EPOCH, type KeyLabelName, namespaceInfo } from "./epoch-keys.ts";
import { type GrantKeys, listKeyOf, OpenGrant, type SealedGrant, sealGrant } from "./grant-keys.ts";
import { hkdf32 } from "./hmac.ts";
import { IntegrityError } from "./integrity-error.ts";
import { secretCopy, wrapKey } from "./key-wrap.ts";
import {
  EPOCH_MAC_BYTES,
  epochMacKey,
  grantedSecret,
  hasEpochMac,
  NamespaceEpochs,
  rootSecret,
  type Secret,
  saltOf,
  withEpochMac,
} from "./namespace-epochs.ts";
import { NamespaceKeys } from "./namespace-keys.ts";

/** AES-256 key that wraps the tenant's data keys. */
export const KEK_BYTES = 32;
/** HKDF info of the key, derived from the KEK, that wraps the data keys of all epochs but the first. */
const LATER_EPOCHS_LABEL = "kiseki/v1/later-epochs";
/** "kskd": identifies the wrapped data as a data key. */
const WRAP_MAGIC = 0x6b_73_6b_64;
const WRAP_HEADER_BYTES = 8;
/** RFC 3394 adds one 64-bit block. */
export const WRAPPED_KEY_BYTES = WRAP_HEADER_BYTES + DATA_KEY_BYTES + 8;

/** A data key as the node keeps it. */
export interface WrappedKey {
  readonly epoch: number;
  readonly wrapped: Uint8Array;
}

/** The raw data keys in shared memory, for another thread, which wipes them after copying. Secret: never write or log it. */
export interface KeyMaterial {
  /** For a namespace epoch, its salt. */
  readonly keys: readonly { readonly epoch: number; readonly key: Uint8Array }[];
  /** restore() derives them again. */
  readonly secrets?: readonly Secret[];
}

/** The same for a restarted process, plus the key that unwraps later epochs. It never leaves this machine's memory. */
export interface FullKeyMaterial extends KeyMaterial {
  readonly laterEpochs: Uint8Array;
}

/** Zeroes exported keys once they were copied. */
export function wipeMaterial({ keys, secrets = [] }: KeyMaterial): void {
  for (const { key } of [...keys, ...secrets]) key.fill(0);
}

function checkKek(kek: Uint8Array): void {
  if (kek.length !== KEK_BYTES) throw new RangeError(`KEK: expected ${KEK_BYTES} bytes, got ${kek.length}`);
}

function laterEpochsKey(kek: Uint8Array): Uint8Array {
  return hkdf32(kek, new Uint8Array(0), new TextEncoder().encode(LATER_EPOCHS_LABEL));
}

function macKeyOf(laterEpochs: Uint8Array): Uint8Array {
  const root = rootSecret(laterEpochs);
  const macKey = epochMacKey(root);
  root.fill(0);
  return macKey;
}

/** @throws IntegrityError */
function firstSaltOf(wrappedKeys: readonly WrappedKey[]): Uint8Array {
  const first = wrappedKeys.find(({ epoch }) => epoch === FIRST_NAMESPACE_EPOCH);
  if (first === undefined) throw new IntegrityError(`the data key of epoch ${FIRST_NAMESPACE_EPOCH} is missing: grants need it`);
  return saltOf(first.wrapped);
}

/** A tenant's unwrapped data keys, or a grant's part of them, and the keys derived from them. */
export class KeyRing {
  /** The tenant epochs. A grant has none. */
  readonly #epochs = new Map<number, EpochKeys>();
  readonly #namespaceEpochs = new NamespaceEpochs();
  readonly #namespaces = new Map<string, NamespaceKeys>();
  #newestEpoch = 0;
  /**
   * Wraps the data keys of epochs after the first. For a grant: the key of its list of keys. Undefined in a Worker, which receives its keys
   * unwrapped.
   */
  #laterEpochs: Uint8Array | undefined;
  #granted: OpenGrant | undefined;
  #wiped = false;

  private constructor() {}

  /**
   * Unwraps the tenant's data keys from the node. With `grant`, `kek` is its grant key.
   * @throws RangeError if there are none (see KeyRing.newDataKey); IntegrityError if one fails to unwrap, or the first epoch's is missing
   */
  static open(kek: Uint8Array, wrappedKeys: readonly WrappedKey[], grant?: SealedGrant): KeyRing {
    if (wrappedKeys.length === 0) throw new RangeError("expected at least one wrapped data key");
    checkKek(kek);
    const ring = new KeyRing();
    ring.#unlock(grant === undefined ? laterEpochsKey(kek) : listKeyOf(kek, firstSaltOf(wrappedKeys)), grant);
    for (const wrapped of wrappedKeys) {
      if (wrapped.epoch === FIRST_EPOCH && grant === undefined) ring.#insertUnwrapped(kek, wrapped);
      else ring.add(wrapped);
    }
    if (!ring.has(FIRST_EPOCH)) throw new IntegrityError(`the data key of epoch ${FIRST_EPOCH} is missing: name lookups need it`);
    return ring;
  }

  /** The ring of another thread of this process, from its export(). */
  static fromMaterial(material: KeyMaterial): KeyRing {
    const ring = new KeyRing();
    ring.addMaterial(material);
    return ring;
  }

  /** Restores a crashed process's ring from its exportFull(), and wipes `material`. */
  static restore(material: FullKeyMaterial, grant?: SealedGrant): KeyRing {
    const ring = KeyRing.fromMaterial(material);
    ring.#unlock(secretCopy(material.laterEpochs), grant);
    wipeMaterial(material);
    material.laterEpochs.fill(0);
    return ring;
  }

  #unlock(laterEpochs: Uint8Array, grant: SealedGrant | undefined): void {
    lockMemory(laterEpochs);
    this.#laterEpochs = laterEpochs;
    if (grant !== undefined) {
      this.#granted = new OpenGrant(laterEpochs, grant);
      for (const secret of this.#granted.secrets) this.#namespaceEpochs.addSecret(secret);
      return;
    }
    const root = rootSecret(laterEpochs);
    this.#namespaceEpochs.addSecret({ namespace: null, key: root, isWritable: true });
    root.fill(0);
  }

  /** The keys of a new grant for these namespaces. @throws IntegrityError, also if the tenant has no namespace epoch */
  static newGrant(kek: Uint8Array, wrappedKeys: readonly WrappedKey[], namespaces: SealedGrant["namespaces"]): GrantKeys {
    using ring = KeyRing.open(kek, wrappedKeys);
    const grantKey = randomFillSync(secretCopy(new Uint8Array(KEK_BYTES)));
    const listKey = listKeyOf(grantKey, firstSaltOf(wrappedKeys));
    const root = rootSecret(ring.#unlocked);
    const grant = sealGrant(
      listKey,
      { namespaces, epochs: [...ring.#epochs.keys()] },
      {
        macKey: epochMacKey(root),
        secret: (ns, isWritable) => grantedSecret(root, ns, isWritable),
        derive: (label, ns, epoch) => ring.derive(label, ns, epoch),
      },
    );
    root.fill(0);
    listKey.fill(0);
    return { grantKey, grant };
  }

  /** Adds the new keys from another ring's export(). */
  addMaterial(material: KeyMaterial): void {
    this.#requireAlive();
    for (const secret of material.secrets ?? []) this.#namespaceEpochs.addSecret(secret);
    for (const { epoch, key } of material.keys) if (!this.has(epoch)) this.#insert(epoch, key);
  }

  /** A new random data key of `epoch`, wrapped for the node. */
  static newDataKey(kek: Uint8Array, epoch: number): WrappedKey {
    checkKek(kek);
    checkEpoch(epoch);
    const plain = new Uint8Array(WRAP_HEADER_BYTES + DATA_KEY_BYTES);
    const view = new DataView(plain.buffer);
    view.setUint32(0, WRAP_MAGIC);
    view.setUint32(4, epoch);
    // Not crypto.getRandomValues, which serves small requests from a buffer that keeps a copy.
    randomFillSync(plain, WRAP_HEADER_BYTES);
    const wrapping = epoch === FIRST_EPOCH ? kek : laterEpochsKey(kek);
    let wrapped = wrapKey(wrapping, plain);
    if (isNamespaceEpoch(epoch)) {
      const macKey = macKeyOf(wrapping);
      wrapped = withEpochMac(macKey, epoch, wrapped);
      macKey.fill(0);
    }
    if (wrapping !== kek) wrapping.fill(0);
    plain.fill(0);
    return { epoch, wrapped };
  }

  /**
   * Adds an epoch that started after the ring was opened. Returns false if it is already known.
   * @throws IntegrityError if the key fails to unwrap
   */
  add(key: WrappedKey): boolean {
    this.#requireAlive();
    const { epoch, wrapped } = key;
    if (this.has(epoch)) return false;
    checkEpoch(epoch);
    if (this.#granted === undefined) this.#insertUnwrapped(this.#unlocked, key);
    else if (isNamespaceEpoch(epoch) && hasEpochMac(this.#granted.macKey, epoch, wrapped)) this.#insert(epoch, saltOf(wrapped));
    else throw new IntegrityError(`the data key of epoch ${epoch} is not authentic: it is corrupt, or not of this grant's tenant`);
    return true;
  }

  get #unlocked(): Uint8Array {
    if (this.#laterEpochs === undefined) throw new Error("a Worker's key ring cannot unwrap or export the tenant's keys");
    return this.#laterEpochs;
  }

  #insertUnwrapped(wrapping: Uint8Array, key: WrappedKey): void {
    const { epoch } = key;
    const wrapped = isNamespaceEpoch(epoch) ? key.wrapped.subarray(0, -EPOCH_MAC_BYTES) : key.wrapped;
    let plain: Uint8Array;
    try {
      if (wrapped.length !== WRAPPED_KEY_BYTES) throw new RangeError("length");
      plain = aeskw(wrapping).decrypt(wrapped);
    } catch {
      throw new IntegrityError(
        `the data key of epoch ${epoch} cannot be decrypted with this KEK: the credentials are wrong or the key is corrupt; use the file that has this tenant's present key`,
      );
    }
    const view = new DataView(plain.buffer, plain.byteOffset, plain.byteLength);
    if (view.getUint32(0) !== WRAP_MAGIC || view.getUint32(4) !== epoch) {
      plain.fill(0);
      throw new IntegrityError(`the data key offered for epoch ${epoch} belongs to another epoch`);
    }
    // Unwrapping only authenticates a namespace epoch: its keys derive from the wrapped bytes.
    this.#insert(epoch, isNamespaceEpoch(epoch) ? saltOf(wrapped) : plain.subarray(WRAP_HEADER_BYTES));
    plain.fill(0);
  }

  /** Copies the data key of a tenant epoch, or the salt of a namespace epoch. */
  #insert(epoch: number, key: Uint8Array): void {
    if (isNamespaceEpoch(epoch)) this.#namespaceEpochs.addEpoch(epoch, key);
    else {
      const dataKey = secretCopy(key);
      // Best effort: without permission, the key may be swapped out.
      lockMemory(dataKey);
      this.#epochs.set(epoch, new EpochKeys(epoch, dataKey));
    }
    if (epoch <= this.#newestEpoch) return;
    this.#newestEpoch = epoch;
    for (const namespace of this.#namespaces.values()) namespace.sealWith(epoch);
  }

  #requireAlive(): void {
    if (this.#wiped) throw new Error("the key ring was wiped");
  }

  /** All new data is sealed under this epoch. */
  get newestEpoch(): number {
    this.#requireAlive();
    return this.#newestEpoch;
  }

  /** Undefined for the tenant's own keys. */
  get grant(): SealedGrant | undefined {
    return this.#granted?.grant;
  }

  get isWiped(): boolean {
    return this.#wiped;
  }

  has(epoch: number): boolean {
    return this.#epochs.has(epoch) || this.#namespaceEpochs.has(epoch) || this.grant?.epochs.includes(epoch) === true;
  }

  /** @throws IntegrityError if the ring lacks them */
  forChunk({ namespace, epoch = this.newestEpoch }: ChunkKeyName = {}): EpochKeys {
    if (!isNamespaceEpoch(epoch)) return this.epoch(epoch);
    this.#requireAlive();
    if (namespace === undefined) throw new RangeError(`a chunk of epoch ${epoch}: expected its namespace`);
    return this.#namespaceEpochs.keysOf(namespace, epoch);
  }

  /** One key of a namespace. @throws IntegrityError if the ring lacks it */
  derive(label: KeyLabelName, namespace: string, epoch: number): Uint8Array {
    this.#requireAlive();
    if (this.#granted !== undefined && !isNamespaceEpoch(epoch)) return this.#granted.derived(label, namespace, epoch);
    return this.forChunk({ namespace, epoch }).derive(namespaceInfo(label, namespace));
  }

  /** The keys of a tenant epoch. @throws IntegrityError for an epoch that the ring doesn't hold. */
  epoch(epoch: number): EpochKeys {
    this.#requireAlive();
    const keys = this.#epochs.get(epoch);
    if (keys === undefined) throw new IntegrityError(`no data key of epoch ${epoch}`);
    return keys;
  }

  /** The keys of one namespace, cached after first use. */
  namespace(name: string): NamespaceKeys {
    this.#requireAlive();
    let keys = this.#namespaces.get(name);
    if (keys === undefined) {
      keys = new NamespaceKeys(this, name);
      this.#namespaces.set(name, keys);
    }
    return keys;
  }

  /** The raw keys, for a Worker's fromMaterial. */
  export(): KeyMaterial {
    this.#requireAlive();
    const { salts, secrets } = this.#namespaceEpochs.export();
    return { keys: [...Array.from(this.#epochs.values(), (keys) => ({ epoch: keys.epoch, key: keys.exportKey() })), ...salts], secrets };
  }

  /** For restore(). `laterEpochs` is the ring's own array: copy it, and do not change it. */
  exportFull(): FullKeyMaterial {
    return { laterEpochs: this.#unlocked, ...this.export() };
  }

  /**
   * Zeroes the data keys and drops all derived ones. Every later use throws. Derived keys inside native objects (KeyObject, hashers) cannot
   * be zeroed from here, and stay until garbage collection.
   */
  wipe(): void {
    this.#wiped = true;
    for (const keys of this.#epochs.values()) keys.wipe();
    for (const namespace of this.#namespaces.values()) namespace.wipe();
    this.#epochs.clear();
    this.#namespaces.clear();
    this.#laterEpochs?.fill(0);
    this.#namespaceEpochs.wipe();
    this.#granted?.wipe();
  }

  [Symbol.dispose](): void {
    this.wipe();
  }
}
