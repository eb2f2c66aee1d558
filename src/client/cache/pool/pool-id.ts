/**
 * A pool's id: 32 hexadecimal digits, whose end says whether the pool is encrypted. An adopter gets the id from its user or from a live
 * process, so no change on the disk can make it treat an encrypted pool as plaintext.
 */
import { randomBytes } from "node:crypto";

const POOL_ID_BYTES = 16;
/** Other ids are random, so one in 2^40 ends like this. */
const ENCRYPTED_MARK = "ec0dedcace";

export function newPoolId(isEncrypted: boolean): string {
  const id = randomBytes(POOL_ID_BYTES).toString("hex");
  return isEncrypted ? id.slice(ENCRYPTED_MARK.length) + ENCRYPTED_MARK : id;
}

export function isEncryptedPool(id: string): boolean {
  return id.endsWith(ENCRYPTED_MARK);
}
