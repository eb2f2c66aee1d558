/** The name of a dataset's files in a pool. */
import { createHash, createHmac } from "node:crypto";
import { poolSubkey } from "#client/cache/pool/pool-key.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";

const ID_HEX_DIGITS = 32;

/**
 * A dataset's id: a hash of its namespace and path. In an encrypted pool the hash is keyed, so that the id cannot confirm a guessed path.
 */
export function datasetId({ namespace, inNamespace }: { namespace: string; inNamespace: string }, poolKey: Uint8Array | undefined): string {
  const key = poolKey && poolSubkey(poolKey, "dataset ids");
  const hash = key === undefined ? createHash("sha256") : createHmac("sha256", key);
  key?.fill(0);
  hash.update(pathBytes(`${namespace}\0${inNamespace}`));
  return hash.digest("hex").slice(0, ID_HEX_DIGITS);
}
