/**
 * The bytes that a node stores for a key epoch. Each of the first two parts is wrapped with AES-KW (RFC 3394):
 *
 *     { "kskd", epoch u32, data key }      48 bytes
 *     { "kskf", epoch u32, former KEK }    48 bytes, only in the first epoch of a new KEK
 *     MAC                                  16 bytes, only in a namespace epoch (namespace-epochs.ts)
 *
 * The epoch is wrapped with the key, so that a node cannot substitute one epoch's key for another's.
 */
import { aeskw } from "@noble/ciphers/aes.js";
import { isNamespaceEpoch } from "#common/protocol/model/namespace-epochs.ts";
import { replacesKek } from "#common/protocol/model/replaced-keys.ts";
import { DATA_KEY_BYTES } from "./epoch-keys.ts";
import { IntegrityError } from "./integrity-error.ts";
import { secretCopy, wrapKey } from "./key-wrap.ts";
import { EPOCH_MAC_BYTES } from "./namespace-epochs.ts";

const HEADER_BYTES = 8;
/** RFC 3394 adds one 64-bit block. */
export const WRAPPED_KEY_BYTES = HEADER_BYTES + DATA_KEY_BYTES + 8;
const PARTS = {
  dataKey: { magic: 0x6b_73_6b_64, at: 0 },
  formerKek: { magic: 0x6b_73_6b_66, at: WRAPPED_KEY_BYTES },
} as const;
type Part = keyof typeof PARTS;

export function wrapPart(wrapping: Uint8Array, part: Part, epoch: number, key: Uint8Array): Uint8Array {
  const plain = new Uint8Array(new ArrayBuffer(HEADER_BYTES + DATA_KEY_BYTES));
  const view = new DataView(plain.buffer);
  view.setUint32(0, PARTS[part].magic);
  view.setUint32(4, epoch);
  plain.set(key, HEADER_BYTES);
  const wrapped = wrapKey(wrapping, plain);
  plain.fill(0);
  return wrapped;
}

/** The caller must zero the result. @throws IntegrityError */
export function unwrapPart(wrapping: Uint8Array, part: Part, epoch: number, wrapped: Uint8Array): Uint8Array {
  const { magic, at } = PARTS[part];
  const isReplacement = replacesKek({ epoch, wrapped });
  let plain: Uint8Array;
  try {
    if (!isReplacement && wrapped.length !== WRAPPED_KEY_BYTES + (isNamespaceEpoch(epoch) ? EPOCH_MAC_BYTES : 0))
      throw new RangeError("length");
    plain = aeskw(wrapping).decrypt(wrapped.subarray(at, at + WRAPPED_KEY_BYTES));
  } catch {
    const why = isReplacement
      ? "the tenant's key was replaced; use the file that kiseki tenant replace-key wrote"
      : "the credentials are wrong or the key is corrupt; use the file with which the data was written";
    throw new IntegrityError(
      `the data key of epoch ${epoch} cannot be decrypted with this KEK: ${why}, or repeat an interrupted replace-key`,
    );
  }
  try {
    const view = new DataView(plain.buffer, plain.byteOffset, plain.byteLength);
    if (view.getUint32(0) === magic && view.getUint32(4) === epoch) return secretCopy(plain.subarray(HEADER_BYTES));
    throw new IntegrityError(`the data key offered for epoch ${epoch} belongs to another epoch`);
  } finally {
    plain.fill(0);
  }
}
