/**
 * Serializes credentials for a background process (common/process/lifecycle/background-process.ts): the KEK as raw bytes, so that it can be wiped,
 * then the rest as JSON.
 */
import type { Credentials } from "#client/crypto/credentials.ts";
import { KEK_BYTES } from "#client/crypto/key-ring.ts";

export function encodeCredentials({ kek, ...rest }: Credentials): Uint8Array {
  return Buffer.concat([kek, Buffer.from(JSON.stringify(rest))]);
}

/** Wipes `encoded`. */
export function decodeCredentials(encoded: Uint8Array): Credentials {
  const kek = Uint8Array.from(encoded.subarray(0, KEK_BYTES));
  const rest = JSON.parse(new TextDecoder().decode(encoded.subarray(KEK_BYTES))) as Omit<Credentials, "kek">;
  encoded.fill(0);
  return { ...rest, kek };
}
